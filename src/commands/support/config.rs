//! The client's configuration files: defaults and connection profiles in TOML.
//!
//! Settings are looked up in the selected profile, then in `[defaults]` of the user's file, then in `[defaults]` of
//! the system's file. Options and environment variables take precedence over all of them. An unknown key is an error,
//! with its place and the nearest known name, so a typing error is not ignored.

use std::{
    collections::BTreeMap,
    fmt::Display,
    fs,
    io::Read as _,
    path::{Path, PathBuf},
    time::Duration,
};

use etcetera::{BaseStrategy as _, base_strategy::Xdg};
use prkdb_documents::{
    failure::{Failure, Result},
    nearest::suggestion,
    values,
};
use serde::{Deserialize, Deserializer, de::Error as _};

pub(crate) use prkdb_documents::nearest::nearest;

/// The system's configuration file.
pub(crate) const SYSTEM_FILE: &str = "/etc/prkdb/config.toml";

/// Largest size of a configuration file.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// When commands whose effect can be undone ask for confirmation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ConfirmPolicy {
    /// Never.
    Never,
    /// On a terminal.
    #[default]
    Tty,
    /// Always; without a terminal such a command is refused.
    Always,
}

/// Settings of one layer.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Layer {
    /// Addresses of cluster nodes.
    #[serde(default)]
    pub servers: Option<Vec<String>>,
    /// File with the token. This and the next two paths are relative to the configuration file.
    #[serde(default)]
    pub token_file: Option<PathBuf>,
    /// File with a client certificate and its private key.
    #[serde(default)]
    pub tls_cert: Option<PathBuf>,
    /// File with the certificate of the cluster's authority.
    #[serde(default)]
    pub tls_ca: Option<PathBuf>,
    /// Output format.
    #[serde(default)]
    pub output: Option<String>,
    /// Time limit of a command; 0 = none.
    #[serde(default, deserialize_with = "duration")]
    pub timeout: Option<Duration>,
    /// Time limit for connecting to one address.
    #[serde(default, deserialize_with = "duration")]
    pub connect_timeout: Option<Duration>,
    /// Number of retries of an operation.
    #[serde(default)]
    pub retries: Option<u32>,
    /// Collection of commands that work on keys.
    #[serde(default)]
    pub collection: Option<String>,
    /// When commands whose effect can be undone ask for confirmation.
    #[serde(default)]
    pub confirm: Option<ConfirmPolicy>,
    /// Implies `confirm = "always"`, and puts the name of the profile in each question.
    #[serde(default)]
    pub protected: Option<bool>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct File {
    #[serde(default)]
    pub(crate) current: Option<String>,
    #[serde(default)]
    pub(crate) defaults: Layer,
    #[serde(default)]
    pub(crate) profiles: BTreeMap<String, Layer>,
}

/// All layers of settings, highest first.
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// Name of the selected profile.
    pub profile: Option<String>,
    layers: Vec<Layer>,
}

/// The configuration files of a command.
#[derive(Debug, Default)]
pub(crate) struct Files {
    /// The absolute path of the named file, or else of the user's file, which need not exist.
    pub(crate) path: Option<PathBuf>,
    /// The file with the highest precedence comes first.
    pub(crate) contents: Vec<File>,
}

impl Files {
    /// Reads the named file, or else the user's and the system's. `none` reads no file.
    ///
    /// # Errors
    /// Exit 13 if a named file cannot be read, exit 2 if a file is invalid.
    pub(crate) fn read(named: Option<&Path>) -> Result<Self> {
        let own = own_file(named);
        let mut paths: Vec<&Path> = own.as_deref().into_iter().collect();
        if named.is_none() {
            paths.push(Path::new(SYSTEM_FILE));
            // Skip a default file that does not exist or is not accessible.
            paths.retain(|path| path.exists());
        }
        let contents = paths.into_iter().map(read).collect::<Result<_>>()?;
        Ok(Self { path: own.map(|path| std::path::absolute(&path).unwrap_or(path)), contents })
    }

    /// Returns the profile that the files select.
    pub(crate) fn current(&self) -> Option<String> {
        self.contents.iter().find_map(|file| file.current.clone())
    }

    /// Returns the entries of a profile, without any defaults.
    ///
    /// # Errors
    /// Exit 2 if no file has the profile.
    pub(crate) fn profile(&self, name: &str) -> Result<&Layer> {
        let found = self.contents.iter().find_map(|file| file.profiles.get(name));
        Ok(found.ok_or_else(|| unknown_profile(name, &self.contents))?)
    }

    /// Returns the layers for a profile.
    ///
    /// # Errors
    /// Exit 2 if no file has the profile.
    pub(crate) fn select(&self, profile: Option<&str>) -> Result<Config> {
        let mut layers = Vec::new();
        if let Some(name) = profile {
            layers.push(self.profile(name)?.clone());
        }
        layers.extend(self.contents.iter().map(|file| file.defaults.clone()));
        Ok(Config { profile: profile.map(str::to_owned), layers })
    }
}

impl Config {
    /// Reads the text of one file.
    ///
    /// # Errors
    /// Exit 2.
    pub(crate) fn parse(text: &str, shown: &str) -> Result<Self> {
        let files = Files { path: None, contents: vec![parse_toml(text, shown)?] };
        files.select(files.current().as_deref())
    }

    /// Returns the setting from the highest layer that has it.
    pub fn get<T>(&self, field: impl Fn(&Layer) -> Option<T>) -> Option<T> {
        self.layers.iter().find_map(field)
    }

    /// Returns when commands whose effect can be undone ask; always with a protected profile.
    pub fn confirm_policy(&self) -> ConfirmPolicy {
        if self.is_protected() {
            return ConfirmPolicy::Always;
        }
        self.get(|layer| layer.confirm).unwrap_or_default()
    }

    /// Returns whether the selected profile is protected.
    pub fn is_protected(&self) -> bool {
        self.get(|layer| layer.protected).unwrap_or(false)
    }
}

pub(crate) fn unknown_profile(name: &str, files: &[File]) -> Failure {
    let known: Vec<_> = files.iter().flat_map(|file| file.profiles.keys().cloned()).collect();
    let failure = Failure::usage(format!("unknown profile '{name}'"));
    if known.is_empty() {
        failure.hint("no configuration file has a profile")
    } else {
        failure.hint(format!("one of: {}", known.join(", ")))
    }
}

/// Returns whether the value of `--config` means that no file is read.
pub(crate) fn is_none(named: &Path) -> bool {
    named == Path::new("none")
}

/// Returns the named file, or else the user's file; `None` for `none`.
pub(crate) fn own_file(named: Option<&Path>) -> Option<PathBuf> {
    match named {
        Some(path) => (!is_none(path)).then(|| path.to_owned()),
        None => Xdg::new().ok().map(|xdg| xdg.config_dir().join("prkdb/config.toml")),
    }
}

/// Returns the system's file, which is empty if it does not exist or another file is named.
///
/// # Errors
/// As [`Files::read`].
pub(crate) fn system_file(named: Option<&Path>) -> Result<File> {
    let path = Path::new(SYSTEM_FILE);
    if named.is_none() && path.exists() { read(path) } else { Ok(File::default()) }
}

fn read(path: &Path) -> Result<File> {
    let mut file: File = parse_toml(&read_text(path)?, path.display())?;
    for layer in file.profiles.values_mut().chain([&mut file.defaults]) {
        for named in
            [&mut layer.token_file, &mut layer.tls_cert, &mut layer.tls_ca].into_iter().flatten()
        {
            *named = path.with_file_name(&named);
        }
    }
    Ok(file)
}

/// Reads a configuration file, without its byte order mark.
///
/// # Errors
/// 13 if it cannot be read; 2 if it is too large or not UTF-8.
pub fn read_text(path: &Path) -> Result<String> {
    let shown = path.display();
    let mut bytes = Vec::new();
    fs::File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| Failure::io(format_args!("read {shown}"), &error))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        let message =
            format!("{shown}: too large for a configuration file, limit {FILE_BYTES_MAX} bytes");
        return Err(Failure::usage(message).into());
    }
    let text = std::str::from_utf8(&bytes).map_err(|error| {
        Failure::usage(format!("{shown}: not UTF-8 at byte {}", error.valid_up_to()))
    })?;
    Ok(text.strip_prefix('\u{feff}').unwrap_or(text).to_owned())
}

/// Parses TOML into a type that refuses unknown fields.
///
/// # Errors
/// Exit 2, with line, column and, for an unknown name, the nearest known one.
pub fn parse_toml<T: for<'de> Deserialize<'de>>(
    text: &str,
    file: impl Display,
) -> std::result::Result<T, Failure> {
    toml::from_str(text).map_err(|error| {
        let (line, column) = place(text, error.span().map_or(0, |span| span.start));
        let message = error.message().lines().next().unwrap_or_default();
        let failure = Failure::usage(format!("{file}:{line}:{column}: {message}"));
        match suggestion(error.message()) {
            Some(name) => failure.hint(format!("did you mean '{name}'?")),
            None => failure,
        }
    })
}

/// Returns line and column of a position, counted from 1.
pub(crate) fn place(text: &str, position: usize) -> (usize, usize) {
    let before = text.get(..position).unwrap_or(text);
    let line = before.matches('\n').count() + 1;
    let column = before.rsplit('\n').next().unwrap_or_default().chars().count() + 1;
    (line, column)
}

fn duration<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> std::result::Result<Option<Duration>, D::Error> {
    let text = String::deserialize(deserializer)?;
    values::duration(&text).map(Some).map_err(D::Error::custom)
}

#[cfg(test)]
mod tests {
    use super::*;
    use prkdb_documents::failure::Stop;

    fn file(text: &str) -> File {
        parse_toml(text, "config.toml").unwrap()
    }

    fn refused(text: &str) -> (String, Option<String>) {
        let failure = parse_toml::<File>(text, "config.toml").unwrap_err();
        assert_eq!(failure.exit(), 2);
        (failure.message(), failure.hint_text())
    }

    #[test]
    fn profile_wins_over_user_and_user_over_system() {
        let user = file(
            "current = \"prod\"\n[defaults]\ntimeout = \"3s\"\nretries = 1\n\
             [profiles.prod]\ntimeout = \"1s\"\nprotected = true\n",
        );
        let system = file("[defaults]\nretries = 9\noutput = \"csv\"\n");
        let files = Files { path: None, contents: vec![user, system] };
        let config = files.select(files.current().as_deref()).unwrap();
        assert_eq!(config.get(|layer| layer.timeout).unwrap(), Duration::from_secs(1));
        assert_eq!(config.get(|layer| layer.retries), Some(1));
        assert_eq!(config.get(|layer| layer.output.clone()).as_deref(), Some("csv"));
        assert_eq!(config.confirm_policy(), ConfirmPolicy::Always);
        assert_eq!(config.profile.as_deref(), Some("prod"));
    }

    #[test]
    fn an_unknown_key_is_named_with_its_place_and_the_nearest_name() {
        let (message, hint) = refused("[defaults]\n  timout = \"3s\"\n");
        assert!(message.starts_with("config.toml:2:3: unknown field `timout`"), "{message}");
        assert_eq!(hint.as_deref(), Some("did you mean 'timeout'?"));
    }

    #[test]
    fn a_wrong_value_is_named_with_its_place() {
        let (message, _) = refused("[defaults]\ntimeout = \"5\"\n");
        assert!(
            message.starts_with("config.toml:2:11:") && message.contains("add a unit"),
            "{message}"
        );
        let (message, _) = refused("[defaults]\nretries = -1\n");
        assert!(message.starts_with("config.toml:2:11:"), "{message}");
    }

    #[test]
    fn an_unknown_profile_names_the_known_ones() {
        let Err(Stop::Failed(failure)) =
            Config::parse("current = 'c'\n[profiles.a]\n[profiles.b]\n", "config.toml")
        else {
            panic!("accepted")
        };
        assert_eq!(failure.hint_text().as_deref(), Some("one of: a, b"));
    }
}
