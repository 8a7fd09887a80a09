//! The URL of an archive.

use std::{fmt, path::PathBuf, str::FromStr};

/// Where an archive is. Two URLs of one place have the same text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// An absolute path.
    Directory(PathBuf),
}

const FORMS: &str = "write file:///DIR";

impl FromStr for Location {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let Some((scheme, rest)) = text.split_once("://") else {
            return Err(format!("not a URL; {FORMS}"));
        };
        if rest.contains(['?', '#']) {
            return Err("the URL of an archive has no '?' or '#'".to_owned());
        }
        match scheme {
            "file" if rest.starts_with('/') => {
                Ok(Self::Directory(format!("/{}", steps(&decoded(rest)?)?).into()))
            }
            "file" => Err("the path must be absolute, as in file:///var/lib/archive".to_owned()),
            _ => Err(format!("this version has no store for {scheme}://; {FORMS}")),
        }
    }
}

/// Returns a path without empty steps.
fn steps(path: &str) -> Result<String, String> {
    let steps: Vec<&str> = path.split('/').filter(|step| !["", "."].contains(step)).collect();
    if steps.contains(&"..") || path.contains(char::is_control) {
        return Err("the path has '..' or a control character".to_owned());
    }
    Ok(steps.join("/"))
}

/// Replaces each `%XX` with its byte.
fn decoded(text: &str) -> Result<String, String> {
    let wrong = || "'%' must begin the code of a character, such as %20".to_owned();
    let mut pieces = text.split('%');
    let mut bytes = pieces.next().unwrap_or_default().as_bytes().to_vec();
    for piece in pieces {
        let (digits, rest) = piece.split_at_checked(2).ok_or_else(wrong)?;
        bytes.push(u8::from_str_radix(digits, 16).map_err(|_| wrong())?);
        bytes.extend_from_slice(rest.as_bytes());
    }
    String::from_utf8(bytes).map_err(|_| wrong())
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let encoded = |text: &str| {
            text.replace('%', "%25").replace(' ', "%20").replace('?', "%3F").replace('#', "%23")
        };
        match self {
            Self::Directory(path) => write!(f, "file://{}", encoded(&path.to_string_lossy())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_of_one_place_have_one_text() {
        for (text, shown) in [
            ("file:///a//b/./", "file:///a/b"),
            ("file:///a b/%25%c3%a9", "file:///a%20b/%25\u{e9}"),
            ("file:///", "file:///"),
        ] {
            let location: Location = text.parse().unwrap();
            assert_eq!(location.to_string(), shown);
            assert_eq!(shown.parse(), Ok(location));
        }
    }

    #[test]
    fn wrong_urls_are_refused() {
        for text in ["", "/a", "file://a", "file:///a/../b", "file:///%2", "file:///%00", "gs://b"]
        {
            assert!(text.parse::<Location>().is_err(), "{text}");
        }
    }
}
