//! The settings of the Kafka listener.

use std::net::SocketAddr;

use super::Config;

/// The settings of the Kafka listener.
#[derive(Clone, Debug)]
pub struct KafkaConfig {
    /// The address of the listener; `None`, the default: no listener.
    pub listen: Option<SocketAddr>,
    /// The address advertised to clients.
    pub advertise: Option<String>,
    /// Whether a topic is created when a client names it. Default: yes.
    pub auto_create: bool,
}

impl Default for KafkaConfig {
    fn default() -> Self {
        Self { listen: None, advertise: None, auto_create: true }
    }
}

impl Config {
    /// Returns the address to advertise for a listener that is bound to `bound`.
    pub(super) fn kafka_advertised(&self, bound: SocketAddr) -> String {
        let host = self.advertise.as_ref().and_then(|address| address.rsplit_once(':'));
        match (&self.kafka.advertise, host) {
            (Some(address), _) => address.clone(),
            // A listener on loopback cannot be reached under the machine's public name.
            (None, Some((host, _)))
                if !bound.ip().is_loopback() || self.listen.ip().is_loopback() =>
            {
                format!("{host}:{}", bound.port())
            }
            (None, _) => bound.to_string(),
        }
    }

    pub(super) fn kafka_problem(&self) -> Option<String> {
        let is_advertised = self.kafka.advertise.is_some();
        let Some(listen) = self.kafka.listen else {
            return is_advertised
                .then(|| "kafka-advertise needs kafka, the address to listen on".to_owned());
        };
        if listen.ip().is_unspecified() && !is_advertised && self.advertise.is_none() {
            return Some(format!("kafka is {listen}: kafka-advertise must name an address"));
        }
        let is_too_large = i32::try_from(self.node_id).is_err();
        is_too_large.then(|| {
            format!("node-id is {}: Kafka clients take ids up to {}", self.node_id, i32::MAX)
        })
    }
}
