//! The options of a running node, with their defaults, and its log: what the node's services cannot know by themselves.

use std::{
    fmt::Display,
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use prkdb_commands::serve::Args;
use prkdb_node::{
    Config,
    security::{LocalUsers, SecurityConfig},
};
use toml::Value;

use super::{logging::Refilter, recent};

/// The options in effect.
#[derive(Clone)]
pub(super) struct InEffect {
    options: Arc<Mutex<(Args, Config)>>,
    refilter: Refilter,
}

impl InEffect {
    pub(super) fn new(args: Args, config: Config, refilter: Refilter) -> Self {
        Self { options: Arc::new(Mutex::new((args, config))), refilter }
    }

    /// Notes the options that a reload has changed.
    pub(super) fn reloaded(&self, log_level: Option<String>, security: SecurityConfig) {
        let (args, config) = &mut *self.options.lock().unwrap_or_else(PoisonError::into_inner);
        (args.log_level, config.security) = (log_level, security);
    }
}

impl prkdb_admin::Program for InEffect {
    fn config(&self) -> String {
        let (args, config) = &*self.options.lock().unwrap_or_else(PoisonError::into_inner);
        let line = |(key, value): (&str, Option<Value>)| match value {
            Some(value) => format!("{key} = {value}\n"),
            None => format!("# {key} is not set\n"),
        };
        addresses(args, config)
            .into_iter()
            .chain(limits(config))
            .chain(others(args, config))
            .map(line)
            .collect()
    }

    fn log(&self) -> String {
        recent::text()
    }

    fn set_log_level(&self, level: Option<&str>) {
        let configured =
            self.options.lock().unwrap_or_else(PoisonError::into_inner).0.log_level.clone();
        // The start or a reload has checked the configured filter, and the service the others.
        let _valid = (self.refilter)(level.or(configured.as_deref()));
        tracing::info!(level = level.unwrap_or("default"), "the log level is set");
    }
}

/// Keys of the configuration file, with the values of those that are set.
type Keys = Vec<(&'static str, Option<Value>)>;

fn text(value: impl Display) -> Option<Value> {
    Some(value.to_string()).filter(|text| !text.is_empty()).map(Value::String)
}

fn list<T: Display>(items: impl IntoIterator<Item = T>) -> Option<Value> {
    text(items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(","))
}

/// The integers of TOML have a sign. The file takes a larger one as a text.
fn number(value: impl Display) -> Option<Value> {
    value.to_string().parse().ok().map(Value::Integer).or_else(|| text(value))
}

fn time(value: Duration) -> String {
    format!("{}ms", value.as_millis())
}

fn addresses(args: &Args, config: &Config) -> Keys {
    vec![
        ("node_id", number(config.node_id).filter(|_| config.node_id > 0)),
        ("peers", list(config.peers.iter().map(|(id, address)| format!("{id}={address}")))),
        ("join", list(&config.join)),
        ("standby", Some(config.is_standby.into())),
        ("listen", text(config.listen)),
        ("advertise", list(&config.advertise)),
        ("http", text(config.http)),
        ("http_api", args.http_api.map(Value::Boolean)),
        ("http_name", list(&config.http_names)),
        ("kafka", list(&config.kafka.listen)),
        ("kafka_advertise", list(&config.kafka.advertise)),
        ("kafka_partitions", number(config.kafka.partitions)),
        ("kafka_auto_create", text(if config.kafka.auto_create { "on" } else { "off" })),
        ("rack", text(&config.rack)),
    ]
}

fn limits(config: &Config) -> Keys {
    let (shortest, longest) = config.election_timeout;
    vec![
        ("shards", number(config.shards)),
        ("partitions", number(config.partitions)),
        ("partitioner", text(config.partitioner.name())),
        ("segment_bytes", number(config.segment_bytes)),
        ("direct_writes", Some(config.writes_directly.into())),
        ("checkpoint_bytes", number(config.checkpoint_bytes)),
        ("catch_up_bytes", config.catch_up_bytes.and_then(number)),
        ("election_timeout", text(format_args!("{}..{}", time(shortest), time(longest)))),
        ("heartbeat", text(time(config.heartbeat))),
        ("max_key", number(config.max_key)),
        ("max_value", number(config.max_value)),
        ("max_message", number(config.max_message)),
        ("max_connections", number(config.max_connections)),
        ("memory", number(config.memory)),
        ("open_segments", number(config.open_segments_max())),
        ("group_expiry", text(time(config.group_expiry))),
        ("index_memory", number(config.index_memory)),
        ("transactional_id_memory", number(config.transactional_id_memory)),
        ("scrub_every", text(time(config.scrub_every))),
        ("clean_every", text(time(config.clean_every))),
        ("scrub_rate", number(config.scrub_rate)),
        ("move_rate", number(config.move_rate)),
        ("no_repair", Some((!config.repairs).into())),
        ("repairs_per_day", number(config.repairs_per_day)),
        ("disk_low_percent", number(config.disk_low_percent)),
        ("replace_after", text(time(config.replace_after))),
        ("trust_log", Some(config.trusts_log.into())),
        ("pause_retention", Some(config.pauses_retention.into())),
        ("shutdown_timeout", text(time(config.shutdown_timeout))),
    ]
}

fn others(args: &Args, config: &Config) -> Keys {
    let path = |path: Option<&PathBuf>| text(path?.display());
    let security = &config.security;
    let audit_log = path(security.audit_log.as_ref()).or_else(|| text("none"));
    let url = config.archive.archive().map_or("none", |archive| archive.url());
    let archive = text(url).filter(|_| args.archive.archive.is_some());
    vec![
        ("data_dir", path(Some(&config.data_dir))),
        ("archive", archive),
        ("archive_interval", text(time(config.archive.interval))),
        ("archive_window", config.archive.window.map(time).and_then(text)),
        ("archive_backlog", config.archive.backlog_bytes.and_then(number)),
        ("cluster_key", path(security.cluster_key.as_ref())),
        ("tls_cert", path(security.certificate.as_ref().map(|(certificate, _)| certificate))),
        ("tls_key", path(security.certificate.as_ref().map(|(_, key)| key))),
        ("tls_client_ca", path(security.client_authorities.as_ref())),
        ("audit_log", audit_log.filter(|_| security.cluster_key.is_some())),
        ("allow_insecure", Some(security.allow_insecure.into())),
        (
            "local_users",
            match &security.local_users {
                LocalUsers::Listed(names) => list(names),
                LocalUsers::All => text("all"),
                LocalUsers::AllIfUnknown => None,
            },
        ),
        ("log_format", text(format!("{:?}", args.log_format.unwrap_or_default()).to_lowercase())),
        ("log_level", list(&args.log_level)),
        ("ready_file", path(args.ready_file.as_ref())),
        ("pid_file", path(args.pid_file.as_ref())),
    ]
}
