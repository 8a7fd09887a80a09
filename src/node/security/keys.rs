//! The cluster key and the certificates of a running node, and their reloading.

use std::{
    collections::BTreeSet,
    net::IpAddr,
    path::Path,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use prkdb_tls::{
    Acceptor, Certificate, ClusterKey, Connector, FileError, Fingerprint, Holder, Identity,
    Invalid, Validity, expiry_ms, read_file, validity,
};
use tracing::{error, info, warn};

use super::{Security, lock};
use crate::{
    Config,
    config::{HttpListen, LocalUsers, SecurityConfig},
};

const NODE_LIFETIME: Duration = Duration::from_hours(90 * 24);
/// The node replaces its certificate at this age.
const REPLACE_AFTER_MS: u64 = 24 * 60 * 60 * 1000;

/// The content of the files of a [`SecurityConfig`].
#[derive(Clone, Debug, PartialEq)]
struct Files {
    key: ClusterKey,
    certificate: Option<Identity>,
    client_authorities: Option<Vec<Certificate>>,
}

/// A file that was not reloaded, and with which the node would not start.
#[derive(Clone, Debug)]
pub(super) struct RefusedFile {
    pub(super) content: &'static str,
    pub(super) option: &'static str,
    pub(super) reason: String,
}

/// Returns the content of a file. For a bad file, it returns the `old` content if there is one, and adds to `refused`.
fn or_old<T: Clone>(
    (content, option): (&'static str, &'static str),
    read: Result<T, FileError>,
    old: Option<&T>,
    refused: &mut Vec<RefusedFile>,
) -> Result<T, FileError> {
    let (Err(error), Some(old)) = (&read, old) else { return read };
    let hint = error.hint();
    error!(%error, hint, "a security file was not reloaded: its previous content stays in use");
    refused.push(RefusedFile { content, option, reason: error.to_string() });
    Ok(old.clone())
}

impl Files {
    /// Reads the files. A bad one is replaced by its content in `old`, if that is given, and is returned as refused.
    fn read(
        key: &Path,
        config: &SecurityConfig,
        old: Option<&Self>,
    ) -> Result<(Self, Vec<RefusedFile>), FileError> {
        let certificate =
            config.certificate.as_ref().map(|(certificate, key)| Identity::read(certificate, key));
        let authorities = config.client_authorities.as_ref().map(|path| {
            prkdb_tls::certificates(&read_file(path)?).map_err(|invalid| invalid.in_file(path))
        });
        let mut refused = Vec::new();
        let files = Self {
            key: or_old(
                ("cluster key", "--cluster-key"),
                ClusterKey::read(key),
                old.map(|old| &old.key),
                &mut refused,
            )?,
            certificate: or_old(
                ("certificate", "--tls-cert"),
                certificate.transpose(),
                old.map(|old| &old.certificate),
                &mut refused,
            )?,
            client_authorities: or_old(
                ("client CAs", "--tls-client-ca"),
                authorities.transpose(),
                old.map(|old| &old.client_authorities),
                &mut refused,
            )?,
        };
        Ok((files, refused))
    }
}

impl SecurityConfig {
    /// Checks the files.
    ///
    /// # Errors
    /// The first file that cannot be used.
    pub fn check_files(&self) -> Result<(), FileError> {
        self.cluster_key.as_ref().map_or(Ok(()), |key| Files::read(key, self, None).map(drop))
    }
}

/// The state of a node that has a cluster key.
#[derive(Debug)]
pub struct Keys {
    pub(super) config: SecurityConfig,
    files: Files,
    /// The key's authority, and those that it has renewed.
    pub(super) trusted: Vec<Fingerprint>,
    pub(super) acceptor: Acceptor,
    /// Connects to other nodes with this node's certificate.
    pub connector: Connector,
    issued_ms: i64,
    /// When each certificate expires, in milliseconds since 1970. That of a file expires with the first of its issuers.
    pub expiries: Vec<(&'static str, i64)>,
    /// The time in which the chain of the file is valid.
    pub(super) validity: Option<Validity>,
    /// Why clients would refuse the chain of the file at any time.
    pub(super) flaws: Vec<String>,
}

impl Keys {
    fn new(
        config: SecurityConfig,
        files: Files,
        (hosts, public_hosts): (&[String], &[String]),
        now_ms: i64,
    ) -> Result<Self, Invalid> {
        let Files { key, certificate, client_authorities } = &files;
        let own = Identity::parse(&key.issue(&Holder::Node, hosts, now_ms, NODE_LIFETIME)?)?;
        let of_file = certificate.as_ref().map_or_default(Identity::chain);
        let (validity, flaws) = (validity(of_file), prkdb_tls::flaws(of_file, public_hosts));
        let expiries = [("authority", key.chain()), ("node", own.chain())]
            .into_iter()
            .filter_map(|(name, chain)| Some((name, expiry_ms(chain)?)))
            .chain(validity.as_ref().map(|validity| ("file", validity.ends.0)))
            .collect();
        let trusted = key.fingerprints();
        let connector = Connector::new(trusted.clone(), Some(&own))?;
        let others = client_authorities.as_deref().unwrap_or_default();
        let acceptor = Acceptor::new(key, own, certificate.clone(), others)?;
        Ok(Self {
            config,
            files,
            trusted,
            acceptor,
            connector,
            issued_ms: now_ms,
            expiries,
            validity,
            flaws,
        })
    }

    /// Returns the cluster key.
    pub fn cluster_key(&self) -> &ClusterKey {
        &self.files.key
    }

    /// Returns whether tokens with the fingerprint of this authority are accepted.
    pub fn trusts(&self, authority: &[u8]) -> bool {
        self.trusted.iter().any(|trusted| trusted.as_bytes() == authority)
    }
}

impl Security {
    /// Reads the files of new settings, or those of the present ones again. Blocks.
    pub(crate) fn load(&self, new: Option<SecurityConfig>) -> Result<(), FileError> {
        let _one_at_a_time = lock(&self.loading);
        let old = self.keys();
        let Some(config) = new.or_else(|| Some(old.as_ref()?.config.clone())) else {
            return Ok(());
        };
        let local_users =
            if config.allow_insecure { LocalUsers::All } else { config.local_users.clone() };
        self.local_users.store(Arc::new(local_users));
        let Some(path) = config.cluster_key.clone() else {
            if old.is_some() {
                error!(
                    "cluster_key was removed: the node stays secured, and needs the key at its next start"
                );
            }
            return Ok(());
        };
        let (files, refused) = Files::read(&path, &config, old.as_ref().map(|old| &old.files))?;
        *lock(&self.refused_files) = refused;
        let now_ms = self.now_ms();
        if old.as_ref().is_some_and(|old| {
            old.config == config
                && old.files == files
                && now_ms.abs_diff(old.issued_ms) < REPLACE_AFTER_MS
        }) {
            return Ok(());
        }
        let allow_insecure = config.allow_insecure;
        let keys = Keys::new(config, files, (&self.hosts, &self.public_hosts), now_ms)
            .inspect_err(|why| {
                // Each file can be read, but TLS cannot be set up with them.
                let (content, option) = ("key and certificates", "its present files");
                let refused = RefusedFile { content, option, reason: why.to_string() };
                lock(&self.refused_files).push(refused);
            })
            .map_err(|why| why.in_file(&path))?;
        if old.is_some_and(|old| !keys.trusted.contains(&old.files.key.fingerprint())) {
            warn!(
                cluster_key = %path.display(),
                hint = "give all nodes the new key, and create new tokens; if this is a mistake, restore the previous key and reload",
                "the cluster key was replaced, so the tokens and certificates of the previous key are no longer accepted"
            );
        }
        self.keys.store(Some(Arc::new(keys)));
        self.needs_credentials.store(!allow_insecure, Ordering::Release);
        self.keys_changed.send_replace(());
        self.rights_changed.send_replace(());
        info!(cluster_key = %path.display(), allow_insecure, "certificates loaded");
        Ok(())
    }
}

/// Returns an address without its port, if it has one.
fn host_of(address: &str) -> String {
    let is_bare = address.ends_with(']') || address.parse::<IpAddr>().is_ok();
    let host = address.rsplit_once(':').filter(|_| !is_bare).map_or(address, |(host, _)| host);
    host.trim_matches(['[', ']']).to_owned()
}

/// Returns the hosts that Kafka clients are sent to, and the names that the operator gave the HTTP port.
pub(super) fn public_hosts(config: &Config) -> Vec<String> {
    let listeners = config.kafka.listen.iter().enumerate();
    let kafka: Vec<String> =
        listeners.map(|(number, bound)| config.kafka_advertised(number, *bound)).collect();
    let hosts = kafka.iter().chain(&config.http_names).map(|address| host_of(address));
    hosts.collect::<BTreeSet<_>>().into_iter().collect()
}

/// Returns the names and addresses for a node's certificate.
pub(super) fn hosts(config: &Config) -> Vec<String> {
    let mut hosts = ["localhost", "127.0.0.1", "::1"].map(str::to_owned).to_vec();
    hosts.push(rustix::system::uname().nodename().to_string_lossy().into_owned());
    hosts.push(config.listen.ip().to_string());
    if let HttpListen::At(http) = config.http {
        hosts.push(http.ip().to_string());
    }
    hosts.extend(config.kafka.listen.iter().map(|kafka| kafka.ip().to_string()));
    let advertised = config.advertise.iter().chain(&config.kafka.advertise);
    hosts.extend(advertised.chain(&config.http_names).map(|address| host_of(address)));
    let is_name =
        |host: &str| host.chars().all(|c| c.is_ascii_alphanumeric() || ".:-_".contains(c));
    hosts.retain(|host| is_name(host) && !["", "0.0.0.0", "::"].contains(&host.as_str()));
    hosts.sort_unstable();
    hosts.dedup();
    hosts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_certificate_names_the_hosts_that_clients_use() {
        let mut config = Config::new("unused".into(), 1 << 30);
        config.kafka.listen = vec![([192, 0, 2, 7], 9092).into()];
        config.kafka.advertise = vec!["broker.example:9092".to_owned()];
        config.http_names = ["db.example", "lb.example:443", "2001:db8::1"].map(Into::into).into();
        let hosts = hosts(&config);
        for host in ["192.0.2.7", "broker.example", "db.example", "lb.example", "2001:db8::1"] {
            assert!(hosts.iter().any(|named| named == host), "{hosts:?}");
        }
    }
}
