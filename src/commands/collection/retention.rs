//! The option `--retention`, whose values are ages or sizes.

use prkdb_documents::{
    collections::{RetentionArg, retention, retention_warning},
    failure,
};

use super::settings::{check_retention, retention_or_none};
use crate::support::stderr::Stderr;

/// A parsed value of the option.
#[derive(Clone, Debug)]
pub(crate) struct GivenRetention {
    pub(super) limit: RetentionArg,
    /// Set if the text is ambiguous. Such values are accepted, because scripts may rely on them.
    warning: Option<String>,
}

impl From<RetentionArg> for GivenRetention {
    fn from(limit: RetentionArg) -> Self {
        Self { limit, warning: None }
    }
}

impl GivenRetention {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        Ok(Self { limit: retention(text)?, warning: retention_warning(text) })
    }

    pub(super) fn parse_or_none(text: &str) -> Result<Self, String> {
        Ok(Self { limit: retention_or_none(text)?, warning: retention_warning(text) })
    }

    /// Refuses contradictory values, and warns of ambiguous ones.
    pub(super) fn check(given: &[Self], stderr: Stderr) -> failure::Result {
        check_retention(&given.iter().map(|it| it.limit).collect::<Vec<_>>())?;
        for warning in given.iter().filter_map(|it| it.warning.as_ref()) {
            stderr.warning(&format!("--{warning}"));
        }
        Ok(())
    }
}
