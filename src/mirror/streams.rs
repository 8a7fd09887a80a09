//! Recognises the internal topics of a Kafka Streams application, whose group has the application's name.

use prkdb_documents::failure::Failure;

use crate::errors::refused;

/// Returns what a Kafka Streams application keeps in a topic, if the topic is one of its internal topics.
pub(crate) fn kept_by_streams(application: &str, topic: &str) -> Option<&'static str> {
    let rest = topic.strip_prefix(application)?.strip_prefix('-')?;
    // The topics of a foreign-key join are repartition topics with other names.
    let is_join = rest.ends_with("-topic") && rest.to_ascii_lowercase().contains("-subscription-");
    if rest.ends_with("-changelog") {
        Some("its state")
    } else {
        (rest.ends_with("-repartition") || is_join).then_some("unprocessed records")
    }
}

/// Refuses an application that still has members. Skipping its group would also skip the check of its topics.
pub(crate) fn still_running(application: &str) -> Failure {
    refused(format!("group '{application}' has members at the source")).hint(
        "stop this Kafka Streams application, and wait until its sessions have timed out, which takes 45 seconds by default",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn internal_topics_of_streams_have_the_name_of_their_application_and_a_known_suffix() {
        for (topic, kept) in [
            ("app-counts-changelog", Some("its state")),
            ("app-by-customer-repartition", Some("unprocessed records")),
            ("app-join-subscription-response-topic", Some("unprocessed records")),
            (
                "app-KTABLE-FK-JOIN-SUBSCRIPTION-REGISTRATION-0000000006-topic",
                Some("unprocessed records"),
            ),
            ("app-output-topic", None),
            ("app-subscription-events", None),
            ("app-repartition", None),
            ("apple-counts-changelog", None),
        ] {
            assert_eq!(kept_by_streams("app", topic), kept, "{topic}");
        }
    }
}
