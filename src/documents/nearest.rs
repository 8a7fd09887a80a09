//! Finds the name that a mistyped one probably means.

/// Returns the known name nearest to the unknown one; the message of serde lists them in backticks.
pub fn suggestion(message: &str) -> Option<String> {
    let mut names = message.split('`').skip(1).step_by(2);
    let unknown = names.next().filter(|_| message.starts_with("unknown field"))?;
    nearest(unknown, names)
}

/// Returns the most similar name, if it is similar enough.
pub fn nearest<'a>(wrong: &str, names: impl Iterator<Item = &'a str>) -> Option<String> {
    let nearest = names.map(|name| (strsim::levenshtein(wrong, name), name)).min()?;
    (nearest.0 <= 1 + wrong.chars().count() / 3).then(|| nearest.1.to_owned())
}
