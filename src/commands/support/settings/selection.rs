//! Repeats the selected cluster in printed commands, so that a pasted command does not change another cluster.

use std::{ffi::OsString, fmt::Display};

use prkdb_client::Endpoint;
use prkdb_types::shell::quoted;

use super::{Environment, Variable};
use crate::support::global::Global;

/// The commands in hints that do not use the client's configuration.
const LOCAL_COMMANDS: [&str; 3] = ["serve", "wal", "auth"];

/// The beginning of a hint whose command is for somebody else.
const FOR_AN_ADMIN: &str = "an admin can";

/// The settings that select the cluster, as words that are quoted for a shell.
#[derive(Clone, Debug, Default)]
pub(crate) struct Selection {
    pub(super) options: Vec<String>,
    /// Assignments of the variables that no option overrides.
    pub(super) variables: Vec<String>,
    /// The option that selects the same servers without a profile, and so without the user's credentials.
    servers: Option<String>,
}

impl Selection {
    pub(crate) fn of(options: &Global, environment: &Environment) -> Self {
        let servers = (!options.servers.is_empty()).then(|| options.servers.join(",").into());
        let mut selection = Self::default();
        for (name, option, variable) in [
            ("server", servers, Variable::Server),
            ("profile", options.profile.as_ref().map(OsString::from), Variable::Profile),
            ("config", options.config.as_ref().map(OsString::from), Variable::Config),
        ] {
            if let Some(value) = option {
                selection.options.push(format!("--{name}={}", quoted(&value)));
            } else if let Some(value) = environment.get(variable) {
                selection.variables.push(format!("{}={}", variable.name(), quoted(value)));
            }
        }
        selection
    }

    /// Adds the servers that the settings have resolved to.
    pub(super) fn with_servers(self, servers: &[Endpoint]) -> Self {
        let addresses: Vec<_> =
            servers.iter().map(|it| format!("{}{it}", it.scheme_prefix())).collect();
        Self { servers: Some(format!("--server={}", quoted(addresses.join(",").as_ref()))), ..self }
    }

    /// Returns a command with the options and the variables, which may have been set only for one command or service.
    pub(super) fn command(&self, arguments: impl Display) -> String {
        format!("{} {arguments}", self.program())
    }

    fn program(&self) -> String {
        [self.variables.as_slice(), &["prkdb".to_owned()], &self.options].concat().join(" ")
    }

    /// Adds the options and the variables to the commands in a hint whose author, such as a node, does not know them.
    pub(crate) fn in_hint(&self, hint: &str) -> String {
        if (self.options.is_empty() && self.variables.is_empty()) || !hint.contains("prkdb ") {
            return hint.to_owned();
        }
        let program = match self.servers.as_ref().filter(|_| hint.starts_with(FOR_AN_ADMIN)) {
            Some(servers) => format!("prkdb {servers}"),
            None => self.program(),
        };
        let commands = crate::tree::cli();
        let is_client_command = |word: &&str| {
            let name = word.trim_end_matches([';', ',', '.', ')']);
            commands.find_subcommand(name).is_some() && !LOCAL_COMMANDS.contains(&name)
        };
        let mut result = String::new();
        let mut words = hint.split(' ').peekable();
        // A pipeline or a hint about --server may mean another cluster, and quotes contain a user's text.
        let mut is_quoted = false;
        let is_verbatim = hint.contains(" | ") || hint.contains("--server");
        while let Some(word) = words.next() {
            result.push_str(word);
            is_quoted ^= word.replace("'\\''", "").matches('\'').count() % 2 == 1;
            if !is_verbatim
                && !is_quoted
                && word.trim_start_matches('(') == "prkdb"
                && words.peek().is_some_and(is_client_command)
                && !result.ends_with(&program)
            {
                result.truncate(result.len() - "prkdb".len());
                result.push_str(&program);
            }
            result.extend(words.peek().map(|_| ' '));
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hint_gets_the_variables_once_and_a_hint_for_an_admin_gets_only_the_servers() {
        let selection =
            Selection { variables: vec!["PRKDB_PROFILE='a b'".to_owned()], ..Selection::default() };
        let selection = selection.with_servers(&[Endpoint::parse("db:1").unwrap()]);
        let hint = selection.in_hint("see (prkdb status)");
        assert_eq!(hint, "see (PRKDB_PROFILE='a b' prkdb status)");
        assert_eq!(selection.in_hint(&hint), hint);
        assert_eq!(
            selection.in_hint("an admin can allow it: prkdb user grant u admin"),
            "an admin can allow it: prkdb --server=db:1 user grant u admin"
        );
    }

    #[test]
    fn hint_gets_the_options_only_in_client_commands() {
        let selection = Selection { options: vec!["-sX".to_owned()], ..Selection::default() };
        for expected in [
            "see: prkdb -sX status; then run: prkdb -sX drain 2 --undo",
            "prkdb auth init, then: prkdb serve --cluster-key cluster.key",
            "prkdb -sX consumer wait 'my prkdb status group'",
            "prkdb -sX collection alter prkdb --movable",
            "group 'g' has no offset; set one with: prkdb -sX reset-offset",
            r"prkdb -sX consumer wait 'Ann'\''s prkdb status group'",
            "prkdb --profile=X drain 2",
            "prkdb profile create NAME --server ADDR",
            "prkdb scan ... | prkdb produce ...",
        ] {
            assert_eq!(selection.in_hint(&expected.replace(" -sX", "")), expected);
        }
    }
}
