//! The environment variables that the settings of a command depend on, and the parsers of their values.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    fmt::Display,
};

use clap::ValueEnum;
use prkdb_documents::failure::Failure;

use super::{Origin, Setting};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Variable {
    Server,
    Profile,
    Config,
    Token,
    TokenFile,
    ClusterKey,
    Output,
    Time,
    Timeout,
    ConnectTimeout,
    Retries,
    Collection,
    Yes,
    NoInput,
    Parent,
}

impl Variable {
    pub(crate) const ALL: [Self; 15] = [
        Self::Server,
        Self::Profile,
        Self::Config,
        Self::Token,
        Self::TokenFile,
        Self::ClusterKey,
        Self::Output,
        Self::Time,
        Self::Timeout,
        Self::ConnectTimeout,
        Self::Retries,
        Self::Collection,
        Self::Yes,
        Self::NoInput,
        Self::Parent,
    ];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Server => "PRKDB_SERVER",
            Self::Profile => "PRKDB_PROFILE",
            Self::Config => "PRKDB_CONFIG",
            Self::Token => "PRKDB_TOKEN",
            Self::TokenFile => "PRKDB_TOKEN_FILE",
            Self::ClusterKey => "PRKDB_CLUSTER_KEY",
            Self::Output => "PRKDB_OUTPUT",
            Self::Time => "PRKDB_TIME",
            Self::Timeout => "PRKDB_TIMEOUT",
            Self::ConnectTimeout => "PRKDB_CONNECT_TIMEOUT",
            Self::Retries => "PRKDB_RETRIES",
            Self::Collection => "PRKDB_COLLECTION",
            Self::Yes => "PRKDB_YES",
            Self::NoInput => "PRKDB_NO_INPUT",
            Self::Parent => "PRKDB_PARENT",
        }
    }
}

/// The values of the variables. It is not `Debug`, because it can contain a token.
pub(crate) struct Environment(pub(super) BTreeMap<Variable, OsString>);

impl Environment {
    pub(crate) fn of_process() -> Self {
        let read = |variable: Variable| Some((variable, std::env::var_os(variable.name())?));
        Self(Variable::ALL.into_iter().filter_map(read).collect())
    }

    /// Returns the value of a variable. An empty variable counts as unset.
    pub(crate) fn get(&self, variable: Variable) -> Option<&OsStr> {
        self.0.get(&variable).map(OsString::as_os_str).filter(|value| !value.is_empty())
    }

    pub(super) fn parse<T, E: Display>(
        &self,
        variable: Variable,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> Result<Option<T>, Failure> {
        let Some(value) = self.get(variable) else { return Ok(None) };
        let invalid = |why: &dyn Display| {
            Failure::usage(format!(
                "invalid value '{}' for {}: {why}",
                value.display(),
                variable.name()
            ))
        };
        let text = value.to_str().ok_or_else(|| invalid(&"not UTF-8"))?;
        parse(text).map(Some).map_err(|why| invalid(&why))
    }

    /// Returns the value of an option, or else that of its variable.
    pub(super) fn given<T, E: Display>(
        &self,
        option: Option<T>,
        variable: Variable,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> Result<Option<Setting<T>>, Failure> {
        if let Some(value) = option {
            return Ok(Some(Setting { value, origin: Origin::Option }));
        }
        let origin = Origin::Variable(variable);
        Ok(self.parse(variable, parse)?.map(|value| Setting { value, origin }))
    }
}

/// Parses a boolean variable, which may have kept the quotes or the line ending of an environment file.
pub(crate) fn boolean(text: &str) -> Result<bool, &'static str> {
    match text.to_lowercase().trim().trim_matches(['"', '\'']) {
        "" | "0" | "f" | "false" | "n" | "no" | "off" | "never" => Ok(false),
        "1" | "t" | "true" | "y" | "yes" | "on" => Ok(true),
        _ => Err("write 1 or 0"),
    }
}

pub(super) fn choice<T: ValueEnum>(text: &str) -> Result<T, String> {
    T::from_str(text, false).map_err(|_| {
        let values = T::value_variants().iter().filter_map(ValueEnum::to_possible_value);
        let names: Vec<_> = values.map(|value| value.get_name().to_owned()).collect();
        format!("write one of {}", names.join(", "))
    })
}
