//! Roles and names of users, as the command line and the node read them.

use std::{fmt, str::FromStr};

/// Longest pattern: that of the longest name, and `*`.
const PATTERN_BYTES_MAX: usize = 256;
/// Longest name of a user.
const NAME_BYTES_MAX: usize = 64;
/// Largest number of roles of a user (`user-roles`).
pub const ROLES_MAX: usize = 256;

/// A set of rights.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Role {
    /// Sees state, metrics, names and sizes, and no record.
    Monitor,
    /// Has rights on the collections and groups whose names match a pattern.
    Scoped(Level, String),
    /// May create backups, which contain all records, and nothing else.
    Backup,
    /// May do everything, except act as a node.
    Admin,
}

/// Rights on collections and groups. Each level includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Reads records, joins groups, commits offsets.
    Reader,
    /// Appends, puts and deletes.
    Writer,
    /// Creates, alters and drops collections; resets and deletes groups.
    Owner,
}

impl Level {
    fn name(self) -> &'static str {
        match self {
            Self::Reader => "reader",
            Self::Writer => "writer",
            Self::Owner => "owner",
        }
    }
}

impl FromStr for Role {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (kind, pattern) = text.split_once(':').unwrap_or((text, ""));
        let levels = [Level::Reader, Level::Writer, Level::Owner];
        let name = pattern.strip_suffix('*').unwrap_or(pattern);
        match levels.into_iter().find(|level| level.name() == kind) {
            None if text == "admin" => Ok(Self::Admin),
            None if text == "monitor" => Ok(Self::Monitor),
            None if text == "backup" => Ok(Self::Backup),
            None => Err(format!(
                "unknown role '{text}'; the roles are monitor, backup, reader:PATTERN, writer:PATTERN, owner:PATTERN, admin"
            )),
            Some(_) if pattern.is_empty() => {
                Err(format!("the role {kind} needs a pattern, such as '{kind}:orders.*'"))
            }
            Some(_) if pattern.len() > PATTERN_BYTES_MAX => {
                Err(format!("a pattern can have at most {PATTERN_BYTES_MAX} bytes"))
            }
            Some(_) if name.contains(|c: char| matches!(c, '*' | ',') || c.is_control()) => {
                Err(format!("the pattern '{pattern}' must be a name, or a prefix followed by '*'"))
            }
            Some(level) => Ok(Self::Scoped(level, pattern.to_owned())),
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Monitor => f.write_str("monitor"),
            Self::Backup => f.write_str("backup"),
            Self::Admin => f.write_str("admin"),
            Self::Scoped(level, pattern) => write!(f, "{}:{pattern}", level.name()),
        }
    }
}

/// Checks the name of a user, and returns it.
///
/// # Errors
/// The rule for names.
pub fn user_name(name: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '@' | '-');
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(is_allowed) {
        return Ok(name.to_owned());
    }
    Err(format!(
        "a user name must have 1 to {NAME_BYTES_MAX} of the characters A-Z a-z 0-9 . _ @ -"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_role_that_could_be_misread_is_refused() {
        for text in ["", "admin:orders", "reader", "reader:", "writer:*.eu", "reader:a,writer:b"] {
            text.parse::<Role>().unwrap_err();
        }
    }
}
