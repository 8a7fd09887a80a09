//! Resolves the settings of a command, without any I/O.
//!
//! The order is: option, variable, profile, `[defaults]`, built-in default. An invalid value is refused, and never replaced by
//! a default.

mod environment;
mod selection;
#[cfg(test)]
mod tests;

use std::{
    ffi::{OsStr, OsString},
    fmt::Display,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::ValueEnum as _;
use prkdb_client::{ClientOptions, Endpoint};
use prkdb_documents::{
    client_error::failure,
    failure::{Failure, Result},
    values,
};
use serde::{Deserialize, Serialize};

use self::environment::choice;
pub(crate) use self::environment::{Environment, Variable, boolean};
pub(crate) use self::selection::Selection;
use super::{
    config::{Config, Files},
    confirm::Confirmation,
    global::Global,
    output::{Format, TimeStyle},
};
use crate::access::credentials::Source;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
const DEFAULT_COLLECTION: &str = "default";
/// A timeout of 30 years or more means no limit. Every clock can add this much.
pub(crate) const UNLIMITED: Duration = Duration::from_hours(30 * 365 * 24);

/// Where the value of a setting comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Option,
    Variable(Variable),
    File,
    Default,
}

/// A value and its origin.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Setting<T> {
    pub(crate) value: T,
    pub(crate) origin: Origin,
}

impl<T> Setting<T> {
    /// Returns the value if it is on the command line.
    pub(crate) fn option(self) -> Option<T> {
        self.is_option().then_some(self.value)
    }

    pub(crate) fn is_option(&self) -> bool {
        self.origin == Origin::Option
    }

    /// Returns whether an option or a variable has set it.
    pub(crate) fn is_given(&self) -> bool {
        matches!(self.origin, Origin::Option | Origin::Variable(_))
    }

    fn first_of(given: Option<Self>, configured: Option<T>, default: T) -> Self {
        given
            .or(configured.map(|value| Self { value, origin: Origin::File }))
            .unwrap_or(Self { value: default, origin: Origin::Default })
    }

    fn map<U>(self, change: impl FnOnce(T) -> U) -> Setting<U> {
        Setting { value: change(self.value), origin: self.origin }
    }
}

/// The content of `PRKDB_PARENT`, which `lock` and `consume --exec` set for their commands. It never contains a secret.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
struct Parent {
    servers: Vec<String>,
    /// Other addresses can belong to the same cluster.
    #[serde(default)]
    cluster_id: Option<String>,
    /// The absolute path of the configuration file.
    config: Option<String>,
    /// The `current` profile of that file when the parent started.
    current: Option<String>,
    /// The parent's `PRKDB_SERVER` and `PRKDB_PROFILE`. A child that only inherits them has not selected a cluster itself.
    #[serde(default)]
    variables: [Option<String>; 2],
    /// The collection that the parent's configuration file selects.
    #[serde(default)]
    collection: Option<String>,
}

impl Parent {
    /// Returns the parent of this command, unless an option selects the cluster.
    fn of(options: &Global, environment: &Environment) -> Result<Option<Self>> {
        if options.profile.is_some() || options.config.is_some() || !options.servers.is_empty() {
            return Ok(None);
        }
        Self::inherited(environment)
    }

    /// Returns the parent of the job's commands, unless the job has selected a cluster with its own variables.
    fn inherited(environment: &Environment) -> Result<Option<Self>> {
        let variables = selecting_variables(environment);
        let parent =
            environment.parse(Variable::Parent, |text| serde_json::from_str::<Self>(text))?;
        Ok(parent.filter(|it| variables == [None, None] || variables == it.variables))
    }

    /// Returns whether its `current` replaces that of a file, so that `profile use` does not redirect a running job.
    fn keeps_profile(&self, environment: &Environment, file: Option<&str>) -> bool {
        self.config.as_deref() == file && environment.get(Variable::Profile).is_none()
    }
}

fn selecting_variables(environment: &Environment) -> [Option<String>; 2] {
    [Variable::Server, Variable::Profile]
        .map(|name| Some(environment.get(name)?.to_string_lossy().into_owned()))
}

/// Returns the profile that a command with these options uses, if `file` selects `current`.
pub(crate) fn profile_in_use(
    options: &Global,
    environment: &Environment,
    file: &Path,
    current: Option<String>,
) -> Result<Option<String>> {
    let file = std::path::absolute(file).ok().map(|file| file.to_string_lossy().into_owned());
    let parent = Parent::of(options, environment)?
        .filter(|it| it.keeps_profile(environment, file.as_deref()));
    Ok(named_profile(options, environment)?.or(parent.map_or(current, |it| it.current)))
}

/// Returns a warning if later commands in this environment do not use the profile that `file` selects.
pub(crate) fn kept_profile_warning(
    environment: &Environment,
    file: &Path,
    selected: &str,
) -> Option<String> {
    if let Some(name) = environment.get(Variable::Profile).filter(|name| *name != selected) {
        return Some(format!(
            "PRKDB_PROFILE={} overrides the selected profile; unset it to use '{selected}'",
            name.display()
        ));
    }
    let parent = Parent::inherited(environment).ok()??;
    let is_kept = parent.keeps_profile(environment, Some(&file.to_string_lossy()));
    (is_kept && parent.current.as_deref() != Some(selected)).then(|| {
        format!(
            "commands under lock or --exec keep the profile that was selected when the job started; to use '{selected}' \
             in this job, set PRKDB_PROFILE"
        )
    })
}

/// Why the servers of a command may not be those that its user has meant.
#[derive(Debug)]
pub(crate) struct ClusterConflict {
    pub(crate) failure: Failure,
    /// The command may run if its servers belong to the cluster with this ID.
    pub(crate) allowed_cluster: Option<String>,
}

/// The settings of a command.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) servers: Setting<Vec<Endpoint>>,
    pub(crate) credentials: Setting<Source>,
    /// `None` if it depends on whether the output is a terminal.
    pub(crate) output: Setting<Option<Format>>,
    pub(crate) time: Setting<TimeStyle>,
    /// `None` means no limit.
    pub(crate) timeout: Setting<Option<Duration>>,
    pub(crate) connect_timeout: Setting<Duration>,
    pub(crate) retries: Setting<u32>,
    /// The collection of commands that have no `-c`.
    pub(crate) collection: Setting<String>,
    /// The error for a command that uses `collection`, if its parent has another one.
    pub(crate) collection_conflict: Option<Failure>,
    /// The collection that `health` reads. `PRKDB_COLLECTION` does not apply, because `health` has no `-c`.
    pub(crate) health_collection: String,
    pub(crate) confirmation: Confirmation,
    pub(crate) cluster_conflict: Option<ClusterConflict>,
    has_tls_ca_option: bool,
    pub(crate) selection: Selection,
    /// The configuration file that an option or a variable selects.
    pub(crate) config_file: Option<PathBuf>,
    as_parent: Parent,
}

/// Returns the configuration file that an option or a variable selects.
pub(crate) fn config_file(options: &Global, environment: &Environment) -> Option<PathBuf> {
    options.config.clone().or_else(|| environment.get(Variable::Config).map(PathBuf::from))
}

/// Returns the profile that an option or a variable selects.
pub(crate) fn named_profile(options: &Global, environment: &Environment) -> Result<Option<String>> {
    Ok(environment
        .given(options.profile.clone(), Variable::Profile, str::parse)?
        .map(|it| it.value))
}

/// Resolves the output format alone: for `serve`, and for an error in another setting.
pub(crate) fn output(
    options: &Global,
    environment: &Environment,
    config: &Config,
) -> Result<Setting<Option<Format>>> {
    if let Some(given) = environment.given(options.output, Variable::Output, choice)? {
        return Ok(given.map(Some));
    }
    let parse = |name: String| {
        Format::from_str(&name, true)
            .map_err(|_| Failure::usage(format!("configuration: unknown output format '{name}'")))
    };
    let configured = config.get(|layer| layer.output.clone()).map(parse).transpose()?;
    Ok(Setting::first_of(None, configured.map(Some), None))
}

/// Resolves the settings of a command.
///
/// # Errors
/// Exit 2 for an invalid value or an unknown profile.
pub(crate) fn resolve(
    options: &Global,
    environment: &Environment,
    files: &Files,
) -> Result<Settings> {
    let profile = named_profile(options, environment)?;
    let parent = Parent::of(options, environment)?;
    let path = files.path.as_ref().map(|path| path.to_string_lossy().into_owned());
    let current = match &parent {
        Some(parent) if parent.keeps_profile(environment, path.as_deref()) => {
            parent.current.clone()
        }
        _ => files.current(),
    };
    let config = files.select(profile.as_deref().or(current.as_deref()))?;
    let mut settings = Settings::of(options, environment, &config)?;
    let servers = addresses(&settings.servers.value);
    let Setting { value: collection, origin } = &settings.collection;
    let of_parent = parent.as_ref().and_then(|it| it.collection.as_ref());
    let other = of_parent.filter(|it| *it != collection && !settings.collection.is_given());
    settings.collection_conflict = other.map(|other| {
        Failure::usage(format!(
            "this command would use collection '{collection}', but the profile of the prkdb command that runs it selects '{other}'"
        ))
        .hint("export PRKDB_PROFILE for both commands, or pass -c")
    });
    // A nested `lock` does not use a collection itself, so it passes on that of its parent.
    let collection =
        if *origin == Origin::File { Some(collection.clone()) } else { other.cloned() };
    if let Some(parent) = parent.filter(|it| !it.servers.iter().any(|one| servers.contains(one))) {
        let message = format!(
            "this command would use {}, but the prkdb command that runs it uses {}",
            servers.join(","),
            parent.servers.join(",")
        );
        let hint = "export PRKDB_PROFILE or PRKDB_SERVER for both commands, or give this command its own --server";
        let failure = Failure::usage(message).hint(hint);
        settings.cluster_conflict =
            Some(ClusterConflict { failure, allowed_cluster: parent.cluster_id });
    }
    settings.as_parent = Parent {
        servers,
        cluster_id: None,
        config: path,
        current,
        variables: selecting_variables(environment),
        collection,
    };
    Ok(settings)
}

impl Settings {
    /// Resolves the settings for a profile that is already selected.
    ///
    /// # Errors
    /// Exit 2 for an invalid value.
    pub(crate) fn of(options: &Global, environment: &Environment, config: &Config) -> Result<Self> {
        let defaults = ClientOptions::default();
        let servers = servers(options, environment, config)?;
        let duration = |option, variable, configured, default| -> Result<_> {
            let given = environment.given(option, variable, values::duration)?;
            let setting = Setting::first_of(given, configured, default);
            Ok(setting.map(|limit| Some(limit).filter(|it| !it.is_zero() && *it < UNLIMITED)))
        };
        let timeout = duration(
            options.timeout,
            Variable::Timeout,
            config.get(|layer| layer.timeout),
            DEFAULT_TIMEOUT,
        )?;
        let connect_timeout = duration(
            options.connect_timeout,
            Variable::ConnectTimeout,
            config.get(|layer| layer.connect_timeout),
            defaults.connect_timeout,
        )?;
        let leaves_profile = config.get(|layer| layer.servers.clone()).is_some_and(|configured| {
            let configured = endpoints(&configured).unwrap_or_default();
            servers.value.iter().any(|server| !configured.contains(server))
        });
        let other_servers = leaves_profile.then(|| addresses(&servers.value).join(","));
        let overridden = options.profile.as_ref().filter(|_| !servers.is_option());
        let cluster_conflict = other_servers.as_ref().zip(overridden).map(|(other, profile)| {
            let message = format!(
                "--profile {profile} has other servers than PRKDB_SERVER, which is {other}"
            );
            let hint = "unset PRKDB_SERVER, or pass --server to use the profile with other servers";
            ClusterConflict { failure: Failure::usage(message).hint(hint), allowed_cluster: None }
        });
        let selection = Selection::of(options, environment).with_servers(&servers.value);
        let time = environment.given(options.time, Variable::Time, choice)?;
        let retries = environment.given(options.retries, Variable::Retries, str::parse)?;
        let collection = environment.given(None, Variable::Collection, str::parse)?;
        Ok(Self {
            servers,
            credentials: credentials(options, environment, config),
            output: output(options, environment, config)?,
            time: Setting::first_of(time, None, TimeStyle::Utc),
            timeout,
            connect_timeout: connect_timeout.map(|limit| limit.unwrap_or(UNLIMITED)),
            retries: Setting::first_of(retries, config.get(|it| it.retries), defaults.retries),
            collection: Setting::first_of(
                collection,
                config.get(|layer| layer.collection.clone()),
                DEFAULT_COLLECTION.to_owned(),
            ),
            collection_conflict: None,
            health_collection: config
                .get(|layer| layer.collection.clone())
                .unwrap_or_else(|| DEFAULT_COLLECTION.to_owned()),
            confirmation: confirmation(options, environment, config, other_servers),
            cluster_conflict,
            has_tls_ca_option: options.tls_ca.is_some(),
            selection,
            config_file: config_file(options, environment),
            as_parent: Parent::default(),
        })
    }

    /// Refuses `--tls-ca` if the connections would not use TLS.
    ///
    /// # Errors
    /// Exit 2.
    pub(crate) fn check_tls_ca(&self) -> Result {
        if !self.has_tls_ca_option {
            return Ok(());
        }
        if matches!(self.credentials.value, Source::None) {
            let message =
                "--tls-ca: TLS requires a token or a certificate, but this command has neither";
            return Err(Failure::usage(message).hint("pass --tls-cert or --token-file").into());
        }
        match self.servers.value.iter().find(|server| server.scheme_prefix() == "http://") {
            Some(server) => {
                Err(Failure::usage(format!("--tls-ca: http://{server} does not use TLS"))
                    .hint("remove 'http://' from the address")
                    .into())
            }
            None => Ok(()),
        }
    }

    /// Returns a command for the user to paste, which reaches the same cluster as this command.
    pub(crate) fn command(&self, arguments: impl Display) -> String {
        self.selection.command(arguments)
    }

    /// Returns the variable that tells a child command which cluster this command uses.
    pub(crate) fn for_children(
        &self,
        cluster_id: Option<String>,
    ) -> (&'static str, Option<OsString>) {
        let parent = Parent { cluster_id, ..self.as_parent.clone() };
        (Variable::Parent.name(), serde_json::to_string(&parent).ok().map(OsString::from))
    }

    /// Returns the variables that take precedence over a profile.
    pub(crate) fn overriding_variables(&self) -> impl Iterator<Item = Variable> {
        let origins = [
            self.servers.origin,
            self.credentials.origin,
            self.output.origin,
            self.timeout.origin,
            self.connect_timeout.origin,
            self.retries.origin,
            self.collection.origin,
        ];
        origins.into_iter().filter_map(|origin| match origin {
            Origin::Variable(variable) if variable != Variable::ClusterKey => Some(variable),
            _ => None,
        })
    }
}

fn addresses(servers: &[Endpoint]) -> Vec<String> {
    servers.iter().map(ToString::to_string).collect()
}

/// Lists written by people or scripts can contain spaces, and a comma at the end.
pub(crate) fn endpoints(addresses: &[String]) -> Result<Vec<Endpoint>> {
    let addresses = addresses.iter().map(|address| address.trim()).filter(|it| !it.is_empty());
    addresses
        .map(|address| Ok(Endpoint::parse(address).map_err(|error| failure(&error))?))
        .collect()
}

fn servers(
    options: &Global,
    environment: &Environment,
    config: &Config,
) -> Result<Setting<Vec<Endpoint>>> {
    let option = Some(options.servers.clone()).filter(|list| !list.is_empty());
    let given = environment.given(option, Variable::Server, |text| {
        text.split(',').map(str::parse::<String>).collect()
    })?;
    let default = vec![Endpoint::default().to_string()];
    let Setting { value, origin } =
        Setting::first_of(given, config.get(|layer| layer.servers.clone()), default);
    let value = endpoints(&value)?;
    if value.is_empty() {
        let source = match origin {
            Origin::Option => "--server",
            Origin::Variable(variable) => variable.name(),
            Origin::File | Origin::Default => "configuration: 'servers'",
        };
        let failure = Failure::usage(format!("{source} has no address"));
        return Err(failure.hint("write HOST or HOST:PORT, or omit the setting").into());
    }
    Ok(Setting { value, origin })
}

/// The cluster key comes last, because it is often exported for `serve`.
fn credentials(options: &Global, environment: &Environment, config: &Config) -> Setting<Source> {
    let authority = options.tls_ca.clone().or_else(|| config.get(|layer| layer.tls_ca.clone()));
    let of_files = |token: &Option<PathBuf>, certificate: &Option<PathBuf>, origin| {
        let certificate =
            certificate.clone().map(|path| Source::Certificate(path, authority.clone()));
        Some(Setting { value: token.clone().map(Source::TokenFile).or(certificate)?, origin })
    };
    let of_variable = |variable, source: fn(&OsStr) -> Source| {
        Some(Setting {
            value: source(environment.get(variable)?),
            origin: Origin::Variable(variable),
        })
    };
    of_files(&options.token_file, &options.tls_cert, Origin::Option)
        .or_else(|| of_variable(Variable::Token, |_| Source::TokenVariable))
        .or_else(|| of_variable(Variable::TokenFile, |path| Source::TokenFile(path.into())))
        .or_else(|| config.get(|layer| of_files(&layer.token_file, &layer.tls_cert, Origin::File)))
        .or_else(|| of_variable(Variable::ClusterKey, |path| Source::ClusterKey(path.into())))
        .unwrap_or(Setting { value: Source::None, origin: Origin::Default })
}

/// `other_servers` are the servers of the command, if they are not those of its profile.
fn confirmation(
    options: &Global,
    environment: &Environment,
    config: &Config,
    other_servers: Option<String>,
) -> Confirmation {
    let flag = |is_option, variable| {
        if is_option {
            Ok(true)
        } else {
            environment.parse(variable, boolean).map(|it| it == Some(true))
        }
    };
    Confirmation {
        is_yes: flag(options.yes, Variable::Yes),
        is_silent: flag(options.no_input, Variable::NoInput).unwrap_or(true),
        policy: config.confirm_policy(),
        protected_profile: other_servers
            .or_else(|| config.profile.clone())
            .filter(|_| config.is_protected()),
    }
}
