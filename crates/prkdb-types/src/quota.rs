//! The names that quotas apply to, as the command line and the node read them.

use crate::{CollectionName, role::user_name};

/// In place of a user's name: each user without a rate of their own.
pub const EACH_USER: &str = "*";

/// Checks the user of a rate, which may be [`EACH_USER`], and returns it.
///
/// # Errors
/// The rule for names.
pub fn rate_user(name: &str) -> Result<String, String> {
    if name == EACH_USER { Ok(name.to_owned()) } else { user_name(name) }
}

/// Checks the pattern of a space quota. Returns it in lower case, since the case of a collection's name does not count.
///
/// # Errors
/// No collection of a user can match it.
pub fn space_pattern(pattern: &str) -> Result<String, String> {
    let example = pattern.strip_suffix('*').map_or(pattern.to_owned(), |start| format!("{start}x"));
    if CollectionName::parse(&example).is_ok_and(|name| !name.is_system()) {
        return Ok(pattern.to_ascii_lowercase());
    }
    let pattern = pattern.escape_debug();
    Err(format!("the pattern '{pattern}' must be a collection name, or a prefix followed by '*'"))
}

/// The partial copy of a restore has its final name, this text, and [`PARTIAL_DIGITS`] random hexadecimal digits.
pub const PARTIAL: &str = ".restoring-";
/// See [`PARTIAL`].
pub const PARTIAL_DIGITS: usize = 8;

/// Returns the name that the patterns of quotas and roles are compared with: for the partial copy of a restore, its final name.
pub fn final_name(name: &str) -> &str {
    let stem = || {
        let at = name.len().checked_sub(PARTIAL.len() + PARTIAL_DIGITS)?;
        let (stem, suffix) = name.split_at_checked(at)?;
        let (word, digits) = suffix.split_at_checked(PARTIAL.len())?;
        (word.eq_ignore_ascii_case(PARTIAL) && digits.bytes().all(|byte| byte.is_ascii_hexdigit()))
            .then_some(stem)
    };
    stem().unwrap_or(name)
}

/// Returns whether a collection belongs to the space quota with this pattern.
pub fn is_in_space(pattern: &str, collection: &CollectionName) -> bool {
    let name = final_name(collection.as_str());
    let (wanted, found) = match pattern.strip_suffix('*') {
        Some(start) => (start, name.get(..start.len()).unwrap_or(name)),
        None => (pattern, name),
    };
    found.eq_ignore_ascii_case(wanted) && !collection.is_system()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partial_copy_belongs_to_the_quota_of_its_final_name() {
        let partial = CollectionName::parse("copy.restoring-0123abcd").unwrap();
        let found = ["copy", "co*", "copy.*"].map(|pattern| is_in_space(pattern, &partial));
        assert_eq!(found, [true, true, false]);
    }

    #[test]
    fn a_pattern_that_no_collection_matches_is_refused() {
        for pattern in ["", "*.eu", "a*b", "**", "a,b", "a b*", "__access", "ads.*\n"] {
            space_pattern(pattern).unwrap_err();
        }
        assert_eq!(space_pattern("Ads.*").unwrap(), "ads.*");
        assert_eq!(space_pattern("*").unwrap(), "*");
    }

    #[test]
    fn a_space_has_names_in_any_case_and_no_internal_collection() {
        for (pattern, name, is_in) in [
            ("ads.*", "ADS.clicks", true),
            ("ads.*", "ads", false),
            ("ads", "ads.clicks", false),
            ("ads", "Ads", true),
            ("*", "x", true),
            ("*", "__access", false),
        ] {
            let name = CollectionName::parse(name).unwrap();
            assert_eq!(is_in_space(pattern, &name), is_in, "{pattern} {name}");
        }
    }
}
