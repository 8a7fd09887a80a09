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
    let current = current.map_or_default(|name| format!("current = '{name}'"));
    let text = format!(
        "{current}
        defaults = {{ servers = ['{name}-default'], retries = 4 }}
        profiles.one = {{ servers = ['{name}-one', 'shared'], token_file = 'secret', retries = 5 }}
        profiles.two = {{ servers = ['{name}-two'], collection = '{name}-two' }}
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
        one("token-file", &["secret-of-option"]),
        one("tls-cert", &["own.pem"]),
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
        one(Variable::TokenFile, &["", "secret-of-variable"]),
        one(Variable::ClusterKey, &["", "secret-key"]),
        one(Variable::Collection, &["", "chosen"]),
        one(Variable::Retries, &["", "6"]),
    ];
    all.prop_map(|pairs| pairs.into_iter().flatten().collect())
}

fn current() -> impl Strategy<Value = Option<&'static str>> {
    option::of(sample::select(&PROFILES[..]))
}

fn under(parent: &Settings, variables: &Variables) -> Variables {
    let value = parent.for_children(None).1.unwrap();
    assert!(!value.to_str().unwrap().contains("secret"));
    variables.clone().into_iter().chain([(Variable::Parent, value)]).collect()
}

/// Everything that a command is started with, and the `current` profile of the files at that time.
#[derive(Clone, Debug, Default)]
struct Inputs {
    words: Vec<String>,
    variables: Variables,
    current: Option<&'static str>,
}

/// The cluster, the user and the collection of a command.
#[derive(Debug, PartialEq, Eq)]
struct Target {
    hosts: Vec<String>,
    user: String,
    collection: String,
}

impl Target {
    fn of(settings: &Settings) -> Self {
        let user = match &settings.credentials.value {
            Source::None => "nobody".to_owned(),
            Source::TokenVariable | Source::Token(_) => "token".to_owned(),
            Source::TokenFile(path) | Source::Certificate(path, _) | Source::ClusterKey(path) => {
                path.display().to_string()
            }
        };
        let hosts = settings.servers.value.iter().map(|server| server.host().to_owned()).collect();
        Self { hosts, user, collection: settings.collection.value.clone() }
    }
}

impl Inputs {
    fn option(&self, name: &str) -> Option<&str> {
        let prefix = format!("--{name}=");
        self.words.iter().find_map(|word| word.strip_prefix(prefix.as_str()))
    }

    fn variable(&self, name: Variable) -> Option<&str> {
        self.variables.get(&name)?.to_str().filter(|value| !value.is_empty())
    }

    fn file(&self) -> &str {
        self.option("config").or(self.variable(Variable::Config)).unwrap_or("user")
    }

    /// Returns the target that the reference promises, without the resolver's code.
    fn expected(&self) -> Target {
        let file = self.file();
        let profile = self.option("profile").or(self.variable(Variable::Profile)).or(self.current);
        let hosts = match (self.option("server").or(self.variable(Variable::Server)), profile) {
            (Some("a"), _) => "a".to_owned(),
            (Some("shared:9090"), _) => "shared".to_owned(),
            (Some("a, https://b"), _) => "a b".to_owned(),
            (Some("http://localhost"), _) => "localhost".to_owned(),
            (Some("c" | "HTTPS://c,"), _) => "c".to_owned(),
            (Some(other), _) => panic!("the model does not know the servers {other}"),
            (None, Some("one")) => format!("{file}-one shared"),
            (None, other) => format!("{file}-{}", other.unwrap_or("default")),
        };
        let users = [
            self.option("token-file"),
            self.option("tls-cert"),
            self.variable(Variable::Token).and(Some("token")),
            self.variable(Variable::TokenFile),
            (profile == Some("one")).then_some("secret"),
            self.variable(Variable::ClusterKey),
        ];
        let collection = match (self.variable(Variable::Collection), profile) {
            (Some(name), _) => name.to_owned(),
            (None, Some("two")) => format!("{file}-two"),
            (None, _) => "default".to_owned(),
        };
        Target {
            hosts: hosts.split(' ').map(str::to_owned).collect(),
            user: users.into_iter().flatten().next().unwrap_or("nobody").to_owned(),
            collection,
        }
    }

    /// Returns whether a command with these inputs selects a cluster itself, and does not just inherit its parent's variables.
    fn has_own_selection(&self, parent: &Self) -> bool {
        let names = [Variable::Server, Variable::Profile];
        let is_set = names.iter().any(|name| self.variable(*name).is_some());
        let differs = names.iter().any(|name| self.variable(*name) != parent.variable(*name));
        (is_set && differs)
            || ["server", "profile", "config"].iter().any(|name| self.option(name).is_some())
    }

    fn resolve(&self) -> Settings {
        resolved(&self.words, &self.variables, self.current)
    }
}

fn inputs() -> impl Strategy<Value = Inputs> {
    (options(), variables(), current()).prop_map(|(words, variables, current)| Inputs {
        words,
        variables,
        current,
    })
}

/// Checks the target and the conflicts of a command that `lock` or `consume --exec` runs.
fn check_child(parent: &Inputs, child: &Inputs) {
    let variables = under(&parent.resolve(), &child.variables);
    let found = resolved(&child.words, &variables, child.current);
    let is_independent = child.has_own_selection(parent);
    // `profile use` does not redirect a running job.
    let keeps_profile = !is_independent && child.file() == parent.file();
    let current = if keeps_profile { parent.current } else { child.current };
    let expected = Inputs { current, ..child.clone() }.expected();
    assert_eq!(Target::of(&found), expected, "{child:?} under {parent:?}");
    if is_independent {
        assert_eq!(format!("{found:?}"), format!("{:?}", child.resolve()));
    } else {
        let of_parent = parent.expected();
        let is_shared = expected.hosts.iter().any(|host| of_parent.hosts.contains(host));
        assert_eq!(found.cluster_conflict.is_none(), is_shared, "{child:?} under {parent:?}");
        let loses_collection = of_parent.collection.ends_with("-two")
            && of_parent.collection != expected.collection
            && child.variable(Variable::Collection).is_none();
        assert_eq!(found.collection_conflict.is_some(), loses_collection, "{child:?}, {parent:?}");
    }
}

proptest! {
    #[test]
    fn cluster_user_and_collection_follow_the_documented_order(given in inputs()) {
        prop_assert_eq!(Target::of(&given.resolve()), given.expected());
    }

    #[test]
    fn child_without_a_selection_uses_the_cluster_of_its_parent_or_has_a_conflict(
        words in options(), variables in variables(), before in current(), after in current(),
    ) {
        let of_parent = Inputs { words: words.clone(), variables: variables.clone(), current: before };
        check_child(&of_parent, &Inputs { words: Vec::new(), current: after, ..of_parent.clone() });
        let parent = resolved(&words, &variables, before);
        let inherited = under(&parent, &variables);
        let child = resolved(&[], &inherited, after);
        let is_shared = child.servers.value.iter().any(|it| parent.servers.value.contains(it));
        prop_assert_eq!(child.cluster_conflict.is_none(), is_shared);
        if child.as_parent.config == parent.as_parent.config {
            prop_assert_eq!(&child.servers.value, &resolved(&[], &variables, before).servers.value);
        }
        let grandchild = resolved(&[], &under(&child, &variables), None);
        prop_assert_eq!(grandchild.servers.value, child.servers.value);
    }

    #[test]
    fn child_ignores_its_parent_only_if_it_has_its_own_selection(parent in inputs(), child in inputs()) {
        check_child(&parent, &child);
    }

    #[test]
    fn request_for_tls_is_met_or_refused(words in options(), variables in variables(), current in current()) {
        let settings = resolved(&words, &variables, current);
        let has_credentials = !matches!(settings.credentials.value, Source::None);
        for server in &settings.servers.value {
            let is_https = ["b", "user-tls", "other-tls"].contains(&server.host());
            let wants_tls = is_https || words.iter().any(|word| word.starts_with("--tls-ca"));
            let uses_tls = has_credentials && server.host() != "localhost";
            let is_refused = settings.check_tls_ca().is_err() || server.check_scheme(None).is_err();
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

#[test]
fn each_input_alone_changes_the_target_with_and_without_a_parent() {
    // The profile has a token, which an input must override.
    let base = Inputs { current: Some("one"), ..Inputs::default() };
    let words = [
        "--server=a",
        "--profile=two",
        "--config=other",
        "--token-file=secret-of-option",
        "--tls-cert=own.pem",
    ];
    let variables = [
        (Variable::Server, "c"),
        (Variable::Profile, "two"),
        (Variable::Config, "other"),
        (Variable::Token, "secret"),
        (Variable::TokenFile, "secret-of-variable"),
        (Variable::Collection, "chosen"),
    ];
    let with_word = |word: &str| Inputs { words: vec![word.to_owned()], ..base.clone() };
    let with_variable = |(name, value): (Variable, &str)| Inputs {
        variables: Variables::from([(name, OsString::from(value))]),
        ..base.clone()
    };
    for changed in words.into_iter().map(with_word).chain(variables.map(with_variable)) {
        assert_ne!(changed.expected(), base.expected(), "{changed:?}");
        assert_eq!(Target::of(&changed.resolve()), changed.expected(), "{changed:?}");
        // The files select another profile by the time that the child starts.
        check_child(&base, &Inputs { current: Some("tls"), ..changed.clone() });
        check_child(&changed, &Inputs { current: Some("tls"), ..base.clone() });
    }
}
