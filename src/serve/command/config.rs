//! Turns options into the configuration of a node.
//!
//! Some defaults depend on other options (the port of HTTP, the limit of messages) or on the machine. The node itself
//! checks the values.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs as _},
    path::Path,
};

use prkdb_commands::{collection::PartitionerArg, serve::Args, support};
use prkdb_documents::{
    exit,
    failure::{Failure, Result, without_numbers},
    values,
};
use prkdb_node::{Config, NodeError, config::HttpListen, owner};
use prkdb_types::Partitioner;
use prkdb_types::shell::quoted;

use super::{archive, memory, security};

const MIB: usize = 1 << 20;
/// Difference between the default ports of HTTP and gRPC.
const HTTP_PORT_DISTANCE: u16 = 1000;

/// Returns the checked configuration.
///
/// # Errors
/// 2 with all problems, 13 if a host name cannot be resolved.
pub(super) fn config(args: &Args) -> Result<Config> {
    let joins = args.join.is_some() || args.standby;
    if joins && args.node_id.is_none() && args.data_dir.is_none() {
        let message = "--join and --standby need --data-dir or --node-id, because the default data directory depends on the node ID";
        return Err(Failure::usage(message).into());
    }
    let (new_id, data_dir) = (args.new_node_id(), args.data_dir_or_default());
    // A directory that is already in use stores the id of its node.
    let known_id = args.node_id.or_else(|| owner(&data_dir));
    let mut config = Config::new(data_dir, args.memory.unwrap_or_else(memory::bytes));
    config.follow_machine();
    config.node_id = known_id.unwrap_or(new_id);
    config.peers = args.named_peers().cloned().collect();
    config.join.clone_from(&args.join);
    config.is_standby = args.standby;
    config.creates_parent = args.data_dir.is_none();
    if let Some(listen) = &args.listen {
        config.listen = resolve(listen)?;
    }
    config.advertise.clone_from(&args.advertise);
    config.http = http(args, config.listen)?;
    config.http_names = args.http_name.clone().unwrap_or_default();
    config.kafka.listen =
        args.kafka.iter().flatten().map(|address| resolve(address)).collect::<Result<_>>()?;
    set(&mut config.kafka.advertise, args.kafka_advertise.clone());
    set(&mut config.kafka.partitions, args.kafka_partitions);
    config.kafka.auto_create = args.kafka_auto_create.as_deref() != Some("off");
    set(&mut config.shards, args.shards);
    set(&mut config.partitions, args.partitions);
    set(&mut config.segment_bytes, args.segment_bytes);
    config.writes_directly = args.direct_writes;
    set(&mut config.checkpoint_bytes, args.checkpoint_bytes);
    config.catch_up_bytes = args.catch_up_bytes;
    set(&mut config.heartbeat, args.heartbeat);
    set(&mut config.election_timeout, args.election_timeout);
    set(&mut config.shutdown_timeout, args.shutdown_timeout);
    config.open_segments = args.open_segments.map(u64::from);
    set(&mut config.group_expiry, args.group_expiry);
    set(&mut config.index_memory, args.index_memory);
    set(&mut config.transactional_id_memory, args.transactional_id_memory);
    set(&mut config.scrub_every, args.scrub_every);
    set(&mut config.clean_every, args.clean_every);
    set(&mut config.scrub_rate, args.scrub_rate);
    set(&mut config.move_rate, args.move_rate);
    set(&mut config.repairs_per_day, args.repairs_per_day);
    set(&mut config.disk_low_percent, args.disk_low_percent);
    set(&mut config.rack, args.rack.clone());
    set(&mut config.replace_after, args.replace_after);
    (config.repairs, config.trusts_log) = (!args.no_repair, args.trust_log);
    (config.pauses_retention, config.is_private) = (args.pause_retention, args.private);
    config.partitioner = match args.partitioner {
        Some(PartitionerArg::Kafka) => Partitioner::Kafka,
        Some(PartitionerArg::Ring) => Partitioner::Ring,
        None => Partitioner::default_for(config.partitions),
    };
    config.archive = archive::config(&args.archive, &config.data_dir)?;
    config.security = security::config(&args.security, &config.data_dir, args.allow_insecure)?;
    set(&mut config.max_key, args.max_key.map(in_memory));
    set(&mut config.max_value, args.max_value.map(in_memory));
    // A large --max-value also raises the limit of messages, unless an option sets that.
    let needed = config.max_value.saturating_add(MIB);
    config.max_message = args.max_message.map_or(config.max_message.max(needed), in_memory);
    set(&mut config.max_connections, args.max_connections.map(|count| in_memory(count.into())));
    config.check().map_err(|error| failure(&error))?;
    check_own_entry(args, &config, known_id.is_some())?;
    Ok(config)
}

/// Refuses a list of peers that has this node's id at another address, if the id is only the default or the list has no
/// other node. Then the entry probably means another node, and this one would take its place or begin a second cluster.
fn check_own_entry(args: &Args, config: &Config, is_id_known: bool) -> Result {
    let Some((id, named)) = config.peers.iter().find(|(id, _)| *id == config.node_id) else {
        return Ok(());
    };
    let listen = config.listen.to_string();
    let own = args.advertise.as_ref().unwrap_or(&listen);
    let is_own = [Some(own), args.listen.as_ref()].contains(&Some(named));
    if is_own || (is_id_known && config.peers.len() > 1) {
        return Ok(());
    }
    let message = format!("--peers lists node {id} at {named}, but this is node {id}, at {own}");
    let hint = format!("pass the --node-id of this node, or --advertise {named}");
    Err(Failure::usage(message).hint(hint).into())
}

fn set<T>(field: &mut T, value: Option<T>) {
    if let Some(value) = value {
        *field = value;
    }
}

fn in_memory(size: u64) -> usize {
    usize::try_from(size).unwrap_or(usize::MAX)
}

fn resolve(address: &str) -> Result<SocketAddr> {
    let resolved = address.to_socket_addrs().and_then(|mut found| {
        found
            .next()
            .ok_or_else(|| std::io::Error::other("the host name does not resolve to an address"))
    });
    resolved.map_err(|error| Failure::io(format_args!("resolve {address}"), &error).into())
}

/// Returns the address of HTTP: the given one, or a port near that of `--listen`.
fn http(args: &Args, listen: SocketAddr) -> Result<HttpListen> {
    match args.http.as_deref() {
        Some("none") => return Ok(HttpListen::Off),
        Some(address) => {
            let address = values::listen_address(address)
                .map_err(|why| Failure::usage(format!("--http: {why}")))?;
            return Ok(HttpListen::At(resolve(&address)?));
        }
        None => {}
    }
    let host =
        if listen.ip().is_loopback() { listen.ip() } else { IpAddr::V4(Ipv4Addr::LOCALHOST) };
    let port = match (args.listen.is_some(), listen.port()) {
        (false, _) => 9091,
        (true, 0) => 0,
        (true, port) => port.checked_add(HTTP_PORT_DISTANCE).ok_or_else(|| {
            let message = format!(
                "--http: the port of --listen {listen} + {HTTP_PORT_DISTANCE} is above 65535"
            );
            Failure::usage(message).hint("pass --http HOST:PORT, or --http none")
        })?,
    };
    Ok(HttpListen::At(SocketAddr::new(host, port)))
}

/// As [`failure`], for an error from the files of a node that has this data directory.
pub(super) fn failure_in(data_dir: &Path, error: &NodeError) -> Failure {
    match error.denied().and_then(|path| support::owner::denied(path, data_dir)) {
        Some(hint) => failure(error).hint(hint),
        None => failure(error),
    }
}

/// Turns an error of a node into that of a command.
pub(super) fn failure(error: &NodeError) -> Failure {
    let failure = match error {
        error if error.exit_code() == exit::USAGE => Failure::usage(error.to_string()),
        error => Failure::of(error.code(), without_numbers(&error.to_string())),
    };
    match (error.damaged(), error.hint().as_ref()) {
        (Some(dir), _) => {
            let dir = quoted(dir.as_os_str());
            failure.hint(format!("see what is damaged: prkdb wal verify --data-dir {dir}"))
        }
        (None, "") => failure,
        (None, hint) => failure.hint(hint),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prkdb_documents::failure::Stop;

    fn listen(address: &str) -> Args {
        Args { listen: Some(address.to_owned()), ..Args::default() }
    }

    fn refused(args: &Args) -> (String, String) {
        let Err(Stop::Failed(failure)) = config(args) else { panic!("accepted") };
        assert_eq!(failure.exit(), 2);
        (failure.message(), failure.hint_text().unwrap_or_default())
    }

    fn http_of(args: &Args) -> String {
        match config(args).unwrap().http {
            HttpListen::Off => "none".to_owned(),
            HttpListen::At(address) => address.to_string(),
        }
    }

    #[test]
    fn http_stands_beside_the_port_of_listen() {
        for (address, expected) in [
            ("127.0.0.1:9090", "127.0.0.1:10090"),
            ("127.0.0.2:0", "127.0.0.2:0"),
            ("[::1]:7000", "[::1]:8000"),
        ] {
            assert_eq!(http_of(&listen(address)), expected);
        }
        assert_eq!(http_of(&Args::default()), "127.0.0.1:9091");
        assert_eq!(http_of(&Args { http: Some("none".into()), ..Args::default() }), "none");
        assert!(refused(&listen("127.0.0.1:65000")).0.contains("above 65535"));
    }

    #[test]
    fn a_public_address_needs_a_word_and_a_name() {
        assert_eq!(
            refused(&listen("10.0.0.1:9090")).1,
            "prkdb auth init, then --cluster-key FILE; or --allow-insecure"
        );
        let open = Args { allow_insecure: true, ..listen("0.0.0.0:9090") };
        assert_eq!(refused(&open).1, "--advertise HOST:PORT");
        let named = Args { advertise: Some("db1:9090".into()), ..open };
        assert_eq!(http_of(&named), "127.0.0.1:10090");
    }

    #[test]
    fn an_entry_for_another_node_is_not_taken_for_the_own() {
        let with = |node_id, ports: &[u64]| Args {
            node_id,
            data_dir: Some("missing".into()),
            peers: ports.iter().map(|port| (*port, format!("127.0.0.1:{port}"))).collect(),
            ..listen("127.0.0.1:2")
        };
        for wrong in [with(None, &[1, 3]), with(None, &[1, 2, 3]), with(Some(1), &[1])] {
            assert!(refused(&wrong).1.contains("--node-id"));
        }
        // The last node has moved, and the list still has its old address.
        for right in [with(Some(2), &[2]), with(Some(2), &[1, 2, 3]), with(Some(3), &[1, 3])] {
            config(&right).unwrap();
        }
    }

    #[test]
    fn a_large_value_raises_the_limit_of_messages() {
        let args = Args { max_value: Some(16 << 20), ..Args::default() };
        assert_eq!(config(&args).unwrap().max_message, 17 * MIB);
        let args = Args { max_message: Some(8 << 20), max_value: Some(8 << 20), ..Args::default() };
        assert!(refused(&args).0.contains("max-message"));
    }
}
