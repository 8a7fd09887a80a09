//! The TLS options of a URL.
//!
//! sqlx trusts the system's authorities beside a named one, and checks a certificate only in the modes `verify-…`. A URL
//! is refused if it would accept a server that `psql` or `mysql` refuses for these reasons.
//!
//! Without a mode, sqlx would send the password to anyone who responds at the server's address. So a server on another
//! machine needs a valid certificate, unless a mode is specified.

use std::{io, net::IpAddr};

/// Where the mode of a connection comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ModeSource {
    /// The URL or the environment has a mode.
    Specified,
    /// The server is on this machine, so TLS is optional.
    LocalDefault,
    /// The server may be on another machine, so its certificate is checked.
    RemoteDefault,
}

impl ModeSource {
    fn of(is_specified: bool, is_local: bool) -> Self {
        match (is_specified, is_local) {
            (true, _) => Self::Specified,
            (false, true) => Self::LocalDefault,
            (false, false) => Self::RemoteDefault,
        }
    }

    /// Adds the ways out to the error of a connection, if the server has failed a check that the URL does not mention.
    pub(super) fn explain(self, error: sqlx::Error) -> sqlx::Error {
        let is_of_tls = match &error {
            sqlx::Error::Tls(_) => true,
            // rustls reports a failed handshake in this way.
            sqlx::Error::Io(error) => error.kind() == io::ErrorKind::InvalidData,
            _ => false,
        };
        if self != Self::RemoteDefault || !is_of_tls {
            return error;
        }
        let remedy = if cfg!(feature = "tls") {
            "add sslrootcert=FILE to the URL for a private CA, sslmode=require to encrypt without checking the certificate"
        } else {
            "enable the feature tls of prkdb-orm"
        };
        let message = format!(
            "without sslmode, a server on another machine needs TLS and a valid certificate ({error}): {remedy}, or \
             set sslmode=disable on a trusted network"
        );
        sqlx::Error::Configuration(message.into())
    }
}

/// Returns whether a host is this machine. A name is not resolved, because the resolver's response could be forged.
fn is_loopback(host: &str) -> bool {
    let address = host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    host.eq_ignore_ascii_case("localhost")
        || address.is_ok_and(|it| it.to_canonical().is_loopback())
}

fn refused(reason: &str) -> sqlx::Error {
    let message = format!(
        "{reason}: use sslmode=verify-full, with a host name that is in the server's certificate"
    );
    sqlx::Error::Configuration(message.into())
}

const ANY_HOST: &str =
    "sslmode=verify-ca would accept any host's certificate from an authority of the system";

#[cfg(feature = "postgres")]
pub(super) fn postgres(url: &str) -> sqlx::Result<(sqlx::postgres::PgConnectOptions, ModeSource)> {
    use sqlx::postgres::{PgConnectOptions, PgSslMode};

    let mut server: PgConnectOptions = url.parse()?;
    let parsed = url::Url::parse(url).map_err(sqlx::Error::config)?;
    let setting = |keys: &[&str], variable: &str| {
        let named = parsed.query_pairs().filter(|(key, _)| keys.contains(&&**key)).last();
        named.map(|(_, value)| value.into_owned()).or_else(|| std::env::var(variable).ok())
    };
    let authority = setting(&["sslrootcert", "ssl-root-cert", "ssl-ca"], "PGSSLROOTCERT");
    // sqlx ignores a variable with an invalid value, so such a variable does not count here either.
    let mode =
        setting(&["sslmode", "ssl-mode"], "PGSSLMODE").filter(|it| it.parse::<PgSslMode>().is_ok());
    let address = setting(&["hostaddr"], "PGHOSTADDR").filter(|it| it.parse::<IpAddr>().is_ok());
    let is_local = server.get_socket().is_some()
        || server.get_host().starts_with('/')
        || is_loopback(address.as_deref().unwrap_or(server.get_host()));
    let source = ModeSource::of(mode.is_some(), is_local);
    if source == ModeSource::RemoteDefault {
        server = server.ssl_mode(PgSslMode::VerifyFull);
    }
    match (server.get_ssl_mode(), authority.as_deref()) {
        (PgSslMode::VerifyCa, _) => Err(refused(ANY_HOST)),
        (PgSslMode::Require, Some(_)) => {
            Err(refused("sslmode=require would not check the certificate against sslrootcert"))
        }
        // As for libpq, this name is no file, and changes the default mode.
        (PgSslMode::Prefer | PgSslMode::VerifyFull, Some("system")) => {
            Ok((server.ssl_mode(PgSslMode::VerifyFull).ssl_root_cert_from_pem(Vec::new()), source))
        }
        _ => Ok((server, source)),
    }
}

/// Also takes PostgreSQL's words and those with `_`. sqlx would ignore such an option, and not check the certificate.
#[cfg(feature = "mysql")]
pub(super) fn mysql(url: &str) -> sqlx::Result<(sqlx::mysql::MySqlConnectOptions, ModeSource)> {
    use sqlx::{
        ConnectOptions as _,
        mysql::{MySqlConnectOptions, MySqlSslMode},
    };

    let given = url::Url::parse(url).map_err(sqlx::Error::config)?;
    let (mut known, mut has_authority) = (given.clone(), false);
    known.set_query(None);
    for (key, value) in given.query_pairs() {
        let (key, value) = match (key.to_lowercase().replace(['-', '_'], "").as_str(), &*value) {
            ("sslmode", "disable") => ("sslmode", "disabled"),
            ("sslmode", "prefer") => ("sslmode", "preferred"),
            ("sslmode", "require") => ("sslmode", "required"),
            ("sslmode", "verify-ca") => ("sslmode", "verify_ca"),
            ("sslmode", "verify-full") => ("sslmode", "verify_identity"),
            ("sslmode", mode) => ("sslmode", mode),
            ("sslca" | "sslrootcert", file) => ("sslca", file),
            (_, value) => (&*key, value),
        };
        has_authority |= key == "sslca";
        known.query_pairs_mut().append_pair(key, value);
    }
    let mut server = MySqlConnectOptions::from_url(&known)?;
    let has_mode = known.query_pairs().any(|(key, _)| key == "sslmode");
    let is_local = server.get_socket().is_some() || is_loopback(server.get_host());
    let source = ModeSource::of(has_mode, is_local);
    if source == ModeSource::RemoteDefault {
        server = server.ssl_mode(MySqlSslMode::VerifyIdentity);
    }
    match server.get_ssl_mode() {
        MySqlSslMode::VerifyCa => Err(refused(ANY_HOST)),
        MySqlSslMode::Preferred if has_authority => {
            Err(refused("without sslmode, the certificate would not be checked against sslca"))
        }
        _ => Ok((server, source)),
    }
}

#[cfg(all(test, feature = "mysql", feature = "postgres"))]
mod tests {
    use super::{
        ModeSource::{LocalDefault, RemoteDefault, Specified},
        mysql, postgres,
    };

    #[test]
    fn default_mode_checks_every_server_that_is_not_on_this_machine() {
        for (url, mode, source) in [
            ("postgres://db.example/shop", "VerifyFull", RemoteDefault),
            ("postgres://192.0.2.1/shop", "VerifyFull", RemoteDefault),
            ("postgres://localhost.example/shop", "VerifyFull", RemoteDefault),
            ("postgres://localhost/shop?host=db.example", "VerifyFull", RemoteDefault),
            ("postgres://localhost/shop?hostaddr=192.0.2.1", "VerifyFull", RemoteDefault),
            ("postgres://db.example/shop?ssl_mode=disable", "VerifyFull", RemoteDefault),
            ("postgres://db.example/shop?sslmode=prefer", "Prefer", Specified),
            ("postgres://db.example/shop?ssl-mode=disable", "Disable", Specified),
            ("postgres://db.example/shop?hostaddr=127.0.0.1", "Prefer", LocalDefault),
            ("postgres://LocalHost/shop", "Prefer", LocalDefault),
            ("postgres://[::1]/shop", "Prefer", LocalDefault),
            ("postgres://%2Frun%2Fpostgresql/shop", "Prefer", LocalDefault),
            ("postgres:///shop?host=/run/postgresql", "Prefer", LocalDefault),
            ("mysql://db.example/shop", "VerifyIdentity", RemoteDefault),
            ("mysql://db.example/shop?sslca=own.crt", "VerifyIdentity", RemoteDefault),
            ("mysql://db.example/shop?ssl-mode=PREFERRED", "Preferred", Specified),
            ("mysql://db.example/shop?sslmode=disable", "Disabled", Specified),
            ("mysql://127.0.0.2/shop", "Preferred", LocalDefault),
            ("mysql://[::1]/shop", "Preferred", LocalDefault),
            ("mysql://db.example/shop?socket=/run/mysqld.sock", "Preferred", LocalDefault),
        ] {
            let chosen = if url.starts_with("mysql") {
                mysql(url).map(|(server, source)| (format!("{:?}", server.get_ssl_mode()), source))
            } else {
                postgres(url)
                    .map(|(server, source)| (format!("{:?}", server.get_ssl_mode()), source))
            };
            assert_eq!(chosen.unwrap(), (mode.to_owned(), source), "{url}");
        }
    }
}
