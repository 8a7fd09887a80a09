//! The file of `--source-config`, which has librdkafka's properties. No error quotes a value that may be secret.

use std::{collections::BTreeMap, fmt, path::Path, sync::Arc};

use prkdb_documents::failure::Failure;
use prkdb_tls::{Certificate, FileError, Identity};
use prkdb_types::ErrorCode;
use rustls::ClientConfig;

use super::login::{Login, Mechanism};
use crate::Result;

const SUPPORTED: &str = "security.protocol, ssl.ca.location, ssl.certificate.location, ssl.key.location, sasl.mechanism, \
                         sasl.username and sasl.password";

/// How to connect to the brokers.
#[derive(Clone, Default)]
pub struct Config {
    pub(super) tls: Option<Arc<ClientConfig>>,
    pub(super) login: Option<Login>,
    pub(super) client_id: Option<String>,
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config").field("tls", &self.tls.is_some()).finish_non_exhaustive()
    }
}

/// The properties that are not used yet, each with the number of its line.
struct Properties<'a>(BTreeMap<&'a str, (usize, &'a str)>);

fn file_failure(error: &FileError) -> Failure {
    let failure = match error {
        FileError::Read(path, why) => Failure::io(format_args!("read {}", path.display()), why),
        _ => Failure::usage(error.to_string()),
    };
    error.hint().into_iter().fold(failure, Failure::hint)
}

impl<'a> Properties<'a> {
    fn parse(text: &'a str) -> Result<Self> {
        let mut properties = BTreeMap::new();
        for (number, line) in
            (1..).zip(text.split('\n').flat_map(|line| line.trim_end().split('\r')))
        {
            let line = line.trim();
            if line.is_empty() || line.starts_with(['#', '!']) {
                continue;
            }
            // Anything else before the first `=` may be a part of a password.
            let is_name = |name: &str| {
                name.contains('.')
                    && name.bytes().all(|it| it.is_ascii_alphanumeric() || b"._-".contains(&it))
            };
            match line.split_once('=').map(|(name, value)| (name.trim_end(), value.trim_start())) {
                Some(("sasl.mechanisms", value)) => {
                    properties.insert("sasl.mechanism", (number, value))
                }
                Some((name, value)) if is_name(name) => properties.insert(name, (number, value)),
                Some((name, _))
                    if !name.is_empty() && name.bytes().all(|it| it.is_ascii_lowercase()) =>
                {
                    None
                }
                _ => return Err(Failure::usage(format!("line {number} is not NAME=VALUE"))),
            };
        }
        Ok(Self(properties))
    }

    fn take(&mut self, name: &str) -> Option<&'a str> {
        self.0.remove(name).map(|(_, value)| value).filter(|value| !value.is_empty())
    }

    fn require(&mut self, name: &str) -> Result<&'a str> {
        self.take(name).ok_or_else(|| {
            Failure::usage(format!("{name} is missing, which a login with SASL needs"))
        })
    }

    fn tls(&mut self) -> Result<Arc<ClientConfig>> {
        self.0.retain(|name, (_, value)| {
            !(*name == "ssl.endpoint.identification.algorithm"
                && value.eq_ignore_ascii_case("https"))
        });
        let authorities = match self.take("ssl.ca.location").filter(|path| *path != "probe") {
            Some(path) => read_certificates(Path::new(path))?,
            None => rustls_native_certs::load_native_certs().certs,
        };
        let identity = match (self.take("ssl.certificate.location"), self.take("ssl.key.location"))
        {
            (Some(certificate), Some(key)) => Some(
                Identity::read(Path::new(certificate), Path::new(key))
                    .map_err(|it| file_failure(&it))?,
            ),
            (None, None) => None,
            _ => {
                return Err(Failure::usage(
                    "a client certificate needs both ssl.certificate.location and ssl.key.location",
                ));
            }
        };
        prkdb_tls::foreign_config(authorities, identity.as_ref()).map_err(|invalid| {
            Failure::of(ErrorCode::Unauthenticated, format!("set up TLS: {invalid}"))
                .hint("set ssl.ca.location to a PEM file")
        })
    }

    fn login(&mut self) -> Result<Login> {
        let name = self.require("sasl.mechanism")?;
        let mechanism = Mechanism::ALL
            .into_iter()
            .find(|mechanism| mechanism.name().eq_ignore_ascii_case(name))
            .ok_or_else(|| {
                // A file with wrong line breaks has the password in this value.
                let shown = name
                    .split(|it: char| {
                        !it.is_ascii_uppercase() && !it.is_ascii_digit() && !"-_".contains(it)
                    })
                    .next();
                Failure::usage(format!(
                    "sasl.mechanism '{}' is not supported",
                    shown.unwrap_or_default()
                ))
                .hint("use PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512")
            })?;
        Ok(Login {
            mechanism,
            user: self.require("sasl.username")?.to_owned(),
            password: self.require("sasl.password")?.to_owned(),
        })
    }

    /// Refuses a security setting that would have no effect.
    fn check_rest(&self, prefix: &str, is_on: bool) -> Result<()> {
        let Some((name, (line, _))) = self.0.iter().find(|(name, _)| name.starts_with(prefix))
        else {
            return Ok(());
        };
        if !is_on {
            return Err(Failure::usage(format!(
                "line {line}: {name} has no effect with this security.protocol"
            ))
            .hint("set security.protocol to SSL, SASL_SSL or SASL_PLAINTEXT"));
        }
        Err(Failure::usage(format!("line {line}: the property {name} is not supported"))
            .hint(format!("use librdkafka's {SUPPORTED}")))
    }
}

fn read_certificates(path: &Path) -> Result<Vec<Certificate>> {
    let read = prkdb_tls::read_file(path)
        .and_then(|text| prkdb_tls::certificates(&text).map_err(|why| why.in_file(path)));
    read.map_err(|error| file_failure(&error))
}

impl Config {
    /// Reads a file. Properties other than `security.protocol`, `client.id`, `ssl.*` and `sasl.*` are ignored.
    pub fn read(path: &Path) -> Result<Self> {
        let text = prkdb_tls::read_file(path).map_err(|error| file_failure(&error))?;
        Self::parse(&text).map_err(|failure| failure.context(path.display()))
    }

    fn parse(text: &str) -> Result<Self> {
        let mut properties = Properties::parse(text)?;
        let protocol =
            properties.take("security.protocol").unwrap_or("plaintext").to_ascii_lowercase();
        let (has_tls, has_login) = match protocol.as_str() {
            "plaintext" => (false, false),
            "ssl" => (true, false),
            "sasl_plaintext" => (false, true),
            "sasl_ssl" => (true, true),
            _ => {
                return Err(Failure::usage(
                    "security.protocol must be PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL, without quotes or a comment",
                ));
            }
        };
        // Java's property is the usual reason for a missing user name, so it is reported first.
        if properties.0.contains_key("sasl.jaas.config") {
            return Err(Failure::usage("sasl.jaas.config is a property of the Java client")
                .hint(format!("use librdkafka's {SUPPORTED}")));
        }
        let login = has_login.then(|| properties.login()).transpose()?;
        let tls = has_tls.then(|| properties.tls()).transpose()?;
        properties.check_rest("sasl.", has_login)?;
        properties.check_rest("ssl.", has_tls)?;
        Ok(Self { tls, login, client_id: properties.take("client.id").map(str::to_owned) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOGIN: &str =
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanisms = scram-sha-512\nsasl.username=ann\n";

    #[test]
    fn login_is_read_with_any_line_break_and_beside_other_properties() {
        for line_break in ["\n", "\r\n", "\r"] {
            let text = format!(
                "# The old cluster\n! Since May\n\n{LOGIN}  sasl.password=a=b #c \nacks=all\nclient.id=move\nlinger.ms=5"
            );
            let Config { tls, login, client_id } =
                Config::parse(&text.replace('\n', line_break)).unwrap();
            let Login { mechanism, user, password } = login.unwrap();
            assert_eq!(
                (mechanism, user.as_str(), password.as_str()),
                (Mechanism::ScramSha512, "ann", "a=b #c")
            );
            assert_eq!((tls.is_some(), client_id.as_deref()), (false, Some("move")));
        }
    }

    #[test]
    fn setting_that_would_be_ignored_is_refused_without_its_value() {
        for (text, part) in [
            ("sasl.password=secret".to_owned(), "line 1: sasl.password has no effect"),
            ("ssl.key.password=secret".to_owned(), "ssl.key.password has no effect"),
            ("security.protocol=secret".to_owned(), "must be PLAINTEXT"),
            (LOGIN.to_owned(), "sasl.password is missing"),
            (format!("{LOGIN}sasl.password="), "sasl.password is missing"),
            (format!("{LOGIN}sasl.password secret"), "line 4 is not"),
            (format!("{LOGIN}=secret"), "line 4 is not"),
            (format!("{LOGIN}secret7=="), "line 4 is not"),
            (format!("{LOGIN}sasl.password: secret=1"), "line 4 is not"),
            (
                format!("{LOGIN}sasl.password=secret\nsasl.kerberos.keytab=secret"),
                "sasl.kerberos.keytab is not supported",
            ),
            (format!("{LOGIN}sasl.mechanism=GSSAPI sasl.password=secret"), "'GSSAPI' is not"),
            (format!("{LOGIN}sasl.jaas.config=Module required password=secret;"), "Java client"),
            ("security.protocol=ssl\nssl.key.location=secret".to_owned(), "needs both"),
        ] {
            let failure = Config::parse(&text).unwrap_err();
            assert!(failure.exit() == 2 && failure.message().contains(part), "{failure:?}");
            assert!(!format!("{failure:?}").contains("secret"), "{failure:?}");
        }
    }
}
