//! The text for Prometheus: the counted metrics, and those that are read from the whole node at each scrape.

mod sampled;
mod scrape;

use prometheus_client::encoding::text;

use crate::{
    Node,
    metrics::{Description, Metrics},
};

impl Metrics {
    /// Describes every metric, also those that have no sample at present.
    pub fn descriptions() -> Vec<Description> {
        Self::new().table.descriptions.into_iter().chain(sampled::descriptions()).collect()
    }

    /// Returns everything as `OpenMetrics` text.
    pub fn render(&self, node: &Node) -> String {
        let mut exposition = String::new();
        // Writing to a string fails only if a metric refuses to be written, and ours do not.
        let written = text::encode_registry(&mut exposition, &self.table.registry)
            .and_then(|()| sampled::write(node, &mut exposition))
            .and_then(|()| text::encode_eof(&mut exposition));
        if let Err(error) = written {
            tracing::error!(%error, "encode metrics");
        }
        exposition
    }
}
