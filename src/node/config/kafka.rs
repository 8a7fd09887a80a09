//! The settings of the Kafka listener.

use std::net::{IpAddr, SocketAddr};

use super::Config;

/// The settings of the Kafka listener.
#[derive(Clone, Debug)]
pub struct KafkaConfig {
    /// The address of each listener. Default: none.
    pub listen: Vec<SocketAddr>,
    /// The addresses advertised to the clients of the first listeners.
    pub advertise: Vec<String>,
    /// The partitions of a topic for which the client names no number. Default: 3.
    pub partitions: u32,
    /// Whether a topic is created when a client names it. Default: yes.
    pub auto_create: bool,
}

impl Default for KafkaConfig {
    fn default() -> Self {
        Self { listen: Vec::new(), advertise: Vec::new(), partitions: 3, auto_create: true }
    }
}

impl Config {
    /// Returns the address to advertise for a listener that is bound to `bound`.
    pub(crate) fn kafka_advertised(&self, number: usize, bound: SocketAddr) -> String {
        let host = self.advertise.as_ref().and_then(|address| address.rsplit_once(':'));
        match (self.kafka.advertise.get(number), host) {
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
        let KafkaConfig { listen, advertise, .. } = &self.kafka;
        if advertise.len() > listen.len() {
            return Some(
                "kafka-advertise needs kafka: each advertised address needs an address to listen on"
                    .to_owned(),
            );
        }
        if let Some(address) = advertise.iter().find(|address| !can_be_reached(address)) {
            return Some(format!("kafka-advertise is {address}: no client can connect to that"));
        }
        let mut unadvertised =
            listen.iter().skip(advertise.len()).filter(|_| self.advertise.is_none());
        if let Some(listen) = unadvertised.find(|listen| listen.ip().is_unspecified()) {
            return Some(format!("kafka is {listen}: kafka-advertise must name an address"));
        }
        let is_too_large = !listen.is_empty() && i32::try_from(self.node_id).is_err();
        is_too_large.then(|| {
            format!("node-id is {}: Kafka clients support IDs up to {}", self.node_id, i32::MAX)
        })
    }
}

fn can_be_reached(address: &str) -> bool {
    address.rsplit_once(':').is_some_and(|(host, port)| {
        let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
        port.parse() != Ok(0_u16) && !ip.is_ok_and(|ip| ip.is_unspecified())
    })
}
