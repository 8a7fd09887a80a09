//! Patterns for topics and groups: a name, or a prefix followed by `*`.

/// A list of patterns.
#[derive(Clone, Debug, Default)]
pub struct Patterns(Vec<String>);

impl Patterns {
    pub fn new(patterns: Vec<String>) -> Self {
        Self(patterns)
    }

    /// Checks one pattern, and returns it.
    pub fn parse_one(text: &str) -> Result<String, String> {
        if text.is_empty() || text.strip_suffix('*').unwrap_or(text).contains(['*', ',']) {
            return Err("a pattern must be a name, or a prefix followed by '*'".to_owned());
        }
        Ok(text.to_owned())
    }

    /// Returns whether a topic matches. As in roles, case does not matter.
    pub fn has_topic(&self, name: &str) -> bool {
        self.0.iter().any(|pattern| matches_topic(pattern, name))
    }

    /// Returns whether a topic is not selected only because its name begins with `__`, and another pattern could select it.
    pub(crate) fn omits_topic(&self, name: &str) -> bool {
        !is_internal(name)
            && !self.has_topic(name)
            && self.0.iter().any(|pattern| is_match_in_any_case(pattern, name))
    }

    pub fn has_group(&self, name: &str) -> bool {
        self.0.iter().any(|pattern| is_match(pattern, name))
    }

    pub(crate) fn matches_all(&self) -> bool {
        self.0.iter().any(|pattern| pattern == "*")
    }

    /// Returns the first pattern that matches none of these topics.
    pub(crate) fn unmatched(&self, names: &[&str]) -> Option<&str> {
        let is_unmatched = |pattern: &&str| !names.iter().any(|name| matches_topic(pattern, name));
        self.0.iter().map(String::as_str).find(is_unmatched)
    }
}

/// Returns whether a topic has the state of Kafka's own coordinators, which means nothing in another cluster.
pub(crate) fn is_internal(name: &str) -> bool {
    ["__consumer_offsets", "__share_group_state", "__transaction_state"].contains(&name)
}

/// Services such as Amazon MSK write to some `__` topics all the time, so `*` must not select these names.
fn matches_topic(pattern: &str, name: &str) -> bool {
    let is_allowed = !name.starts_with("__") || (pattern.starts_with("__") && !is_internal(name));
    is_allowed && is_match_in_any_case(pattern, name)
}

fn is_match_in_any_case(pattern: &str, name: &str) -> bool {
    is_match(&pattern.to_ascii_lowercase(), &name.to_ascii_lowercase())
}

fn is_match(pattern: &str, name: &str) -> bool {
    pattern.strip_suffix('*').map_or(name == pattern, |prefix| name.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_match_in_any_case_and_groups_exactly() {
        let patterns =
            Patterns::new(vec!["orders*".to_owned(), "prices".to_owned(), "_*".to_owned()]);
        for (name, is_topic, is_group) in [
            ("orders", true, true),
            ("Orders.eu", true, false),
            ("prices", true, true),
            ("prices2", false, false),
            ("_schemas", true, true),
            ("__consumer_offsets", false, true),
        ] {
            assert_eq!(
                (patterns.has_topic(name), patterns.has_group(name)),
                (is_topic, is_group),
                "{name}"
            );
        }
        assert_eq!(patterns.unmatched(&["orders", "__prices", "_schemas"]), Some("prices"));
        assert!(patterns.omits_topic("__connect"));
    }

    #[test]
    fn name_with_two_underscores_needs_a_pattern_that_has_them() {
        for (pattern, name, is_selected, is_omitted) in [
            ("*", "__connect", false, true),
            ("_*", "__connect", false, true),
            ("orders*", "__connect", false, false),
            ("__*", "__connect", true, false),
            ("__Connect", "__connect", true, false),
            ("*", "__transaction_state", false, false),
            ("__*", "__consumer_offsets", false, false),
            ("*", "orders", true, false),
        ] {
            let patterns = Patterns::new(vec![pattern.to_owned()]);
            let found = (patterns.has_topic(name), patterns.omits_topic(name));
            assert_eq!(found, (is_selected, is_omitted), "{pattern} {name}");
        }
    }

    #[test]
    fn pattern_that_could_be_misread_is_refused() {
        for text in ["", "*.eu", "a,b", "orders.*.eu"] {
            Patterns::parse_one(text).unwrap_err();
        }
        assert_eq!(Patterns::parse_one("*").unwrap(), "*");
    }
}
