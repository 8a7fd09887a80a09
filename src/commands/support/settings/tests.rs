//! Properties of the resolver, for random options, variables and files.

use std::collections::BTreeMap;

use clap::{Args as _, FromArgMatches as _};
use proptest::{option, prelude::*, sample};

use super::*;
use crate::support::config::parse_toml;

type Variables = BTreeMap<Variable, OsString>;

const PROFILES: [&str; 3] = ["one", "two", "tls"];

fn parsed(words: &[String]) -> Global {
    let command = Global::augment_args(clap::Command::new("prkdb").no_binary_name(true));
    let command = crate::tree::without_resolved_variables(command);
    Global::from_arg_matches(&command.try_get_matches_from(words).unwrap()).unwrap()
}

/// Resolves a command line. Each configuration file has its own servers, and selects the profile `current`.
fn resolved(words: &[String], variables: &Variables, current: Option<&str>) -> Settings {
    let options = parsed(words);
    let environment = Environment(variables.clone());
    let path = config_file(&options, &environment).unwrap_or_else(|| "user".into());
    let name = path.display();
    let current = current.map(|name| format!("current = '{name}'")).unwrap_or_default();
    let text = format!(
        "{current}
        defaults = {{ servers = ['{name}-default'], retries = 4 }}
        profiles.one = {{ servers = ['{name}-one', 'shared'], token_file = 'secret', retries = 5 }}
        profiles.two = {{ servers = ['{name}-two'] }}
        profiles.tls = {{ servers = ['https://{name}-tls'] }}"
    );
    let contents = vec![parse_toml(&text, name).unwrap()];
    resolve(&options, &environment, &Files { path: Some(path), contents }).unwrap()
}

fn maybe(values: &'static [&'static str]) -> impl Strategy<Value = Option<&'static str>> {
    option::weighted(0.3, sample::select(values))
}

fn options() -> impl Strategy<Value = Vec<String>> {
    let one = |name, values| maybe(values).prop_map(move |it| Some(format!("--{name}={}", it?)));
    let all = [
        one("server", &["a", "shared:9090", "a, https://b", "http://localhost"]),
        one("profile", &PROFILES),
        one("config", &["user", "other"]),
        one("token-file", &["secret"]),
        one("tls-ca", &["ca.pem"]),
        one("retries", &["7"]),
    ];
    all.prop_map(|words| words.into_iter().flatten().collect())
}

fn variables() -> impl Strategy<Value = Variables> {
    let one = |name, values| maybe(values).prop_map(move |it| Some((name, OsString::from(it?))));
    let all = [
        one(Variable::Server, &["", "c", "HTTPS://c,"]),
        one(Variable::Profile, &["", "one", "two"]),
        one(Variable::Config, &["", "other"]),
        one(Variable::Token, &["", "secret"]),
        one(Variable::Retries, &["", "6"]),
    ];
    all.prop_map(|pairs| pairs.into_iter().flatten().collect())
}

fn current() -> impl Strategy<Value = Option<&'static str>> {
    option::of(sample::select(&PROFILES[..]))
}

fn under(parent: &Settings, variables: &Variables) -> Variables {
    let value = parent.for_children().1.unwrap();
    assert!(!value.to_str().unwrap().contains("secret"));
    variables.clone().into_iter().chain([(Variable::Parent, value)]).collect()
}

proptest! {
    #[test]
    fn child_without_a_selection_uses_the_cluster_of_its_parent_or_warns(
        words in options(), variables in variables(), before in current(), after in current(),
    ) {
        let parent = resolved(&words, &variables, before);
        let inherited = under(&parent, &variables);
        let child = resolved(&[], &inherited, after);
        let is_shared = child.servers.value.iter().any(|it| parent.servers.value.contains(it));
        prop_assert_eq!(child.warnings.is_empty(), is_shared);
        if child.as_parent.config == parent.as_parent.config {
            prop_assert_eq!(&child.servers.value, &resolved(&[], &variables, before).servers.value);
        }
        let grandchild = resolved(&[], &under(&child, &variables), None);
        prop_assert_eq!(grandchild.servers.value, child.servers.value);
    }

    #[test]
    fn child_with_its_own_selection_ignores_its_parent(
        of_parent in options(), inherited in variables(),
        words in options(), variables in variables(), before in current(), after in current(),
    ) {
        let alone = resolved(&words, &variables, after);
        let own = selecting_variables(&Environment(variables.clone()));
        let is_own = own != [None, None] && own != selecting_variables(&Environment(inherited.clone()));
        prop_assume!(!alone.selection.options.is_empty() || is_own);
        let child = resolved(&words, &under(&resolved(&of_parent, &inherited, before), &variables), after);
        prop_assert_eq!(format!("{child:?}"), format!("{alone:?}"));
    }

    #[test]
    fn request_for_tls_is_met_or_refused(words in options(), variables in variables(), current in current()) {
        let settings = resolved(&words, &variables, current);
        let has_credentials = !matches!(settings.credentials.value, Source::None);
        for server in &settings.servers.value {
            let is_https = ["b", "user-tls", "other-tls"].contains(&server.host());
            let wants_tls = is_https || words.iter().any(|word| word.starts_with("--tls-ca"));
            let uses_tls = has_credentials && server.host() != "localhost";
            let is_refused = settings.check_tls_ca().is_err() || server.check_scheme().is_err();
            prop_assert!(!wants_tls || uses_tls || is_refused, "{server}");
        }
    }

    #[test]
    fn printed_command_reaches_the_same_servers(words in options(), variables in variables(), current in current()) {
        let settings = resolved(&words, &variables, current);
        let pasted: Vec<_> = settings.selection.options.iter().map(|word| word.replace('\'', "")).collect();
        prop_assert_eq!(&resolved(&pasted, &variables, current).servers.value, &settings.servers.value);
        let mut printed = variables;
        printed.retain(|name, value| settings.command("").contains(&format!("{}={} ", name.name(), value.display())));
        prop_assert_eq!(resolved(&pasted, &printed, current).servers.value, settings.servers.value);
    }
}

#[test]
fn option_precedes_variable_profile_and_defaults() {
    let retries = |words: &[String], variable: &str, current| {
        let setting =
            resolved(words, &[(Variable::Retries, variable.into())].into(), current).retries;
        (setting.value, setting.origin)
    };
    assert_eq!(retries(&["--retries=7".into()], "invalid", Some("one")), (7, Origin::Option));
    assert_eq!(retries(&[], "6", Some("one")), (6, Origin::Variable(Variable::Retries)));
    assert_eq!(retries(&[], "", Some("one")), (5, Origin::File));
    assert_eq!(retries(&[], "", Some("two")), (4, Origin::File));
}
