//! The option `--retention`, whose values are ages or sizes.

use prkdb_documents::{
    collections::{RetentionArg, retention},
    failure,
};

use super::settings::{check_retention, retention_or_none};
use crate::support::stderr::Stderr;

/// A parsed value of the option.
#[derive(Clone, Debug)]
pub(crate) struct GivenRetention {
    pub(super) limit: RetentionArg,
    /// Set if the text is ambiguous. Such values are accepted, because scripts may rely on them.
    advice: Option<String>,
}

impl From<RetentionArg> for GivenRetention {
    fn from(limit: RetentionArg) -> Self {
        Self { limit, advice: None }
    }
}

impl GivenRetention {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        Ok(Self { limit: retention(text)?, advice: ambiguity(text) })
    }

    pub(super) fn parse_or_none(text: &str) -> Result<Self, String> {
        Ok(Self { limit: retention_or_none(text)?, advice: ambiguity(text) })
    }

    /// Refuses contradictory values, and warns of ambiguous ones.
    pub(super) fn check(given: &[Self], stderr: Stderr) -> failure::Result {
        check_retention(&given.iter().map(|it| it.limit).collect::<Vec<_>>())?;
        for Self { limit, advice } in given {
            let unit = if matches!(limit, RetentionArg::Size(_)) { "bytes" } else { "months" };
            if let Some(advice) = advice {
                stderr.warning(&format!("--retention is read as a number of {unit}; {advice}"));
            }
        }
        Ok(())
    }
}

/// Returns advice for a text that could mean either an age or a size.
pub(crate) fn ambiguity(text: &str) -> Option<String> {
    let is_number = |text: &str| text.trim().parse::<f64>().is_ok();
    match text.trim() {
        // Kafka counts a retention in milliseconds: as bytes, such a number would remove records.
        text if is_number(text) => Some(format!("add a unit, such as {text}ms or {text}B")),
        text if text.strip_suffix('M').is_some_and(is_number) => {
            Some(format!("{text} may be a size or an age: write {text}B, or days such as 30d"))
        }
        _ => None,
    }
}
