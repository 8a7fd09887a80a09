//! The URL of an archive.

use std::{fmt, path::PathBuf, str::FromStr};

/// Where an archive is. Two URLs of one place have the same text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// An absolute path.
    Directory(PathBuf),
    /// The objects below a prefix, which may be empty, and has no `/` at its ends.
    Bucket { name: String, prefix: String },
}

const FORMS: &str = "write s3://BUCKET/PREFIX or file:///DIR";
/// S3 allows names of 1,024 bytes, and the archive's own take up to 150.
const PREFIX_BYTES_MAX: usize = 800;

impl FromStr for Location {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let Some((scheme, rest)) = text.split_once("://") else {
            return Err(format!("not a URL; {FORMS}"));
        };
        if rest.contains(['?', '#']) {
            return Err("the URL of an archive must not contain '?' or '#'".to_owned());
        }
        match scheme {
            "file" if rest.starts_with('/') => {
                Ok(Self::Directory(format!("/{}", steps(&decoded(rest)?)?).into()))
            }
            "file" => Err("the path must be absolute, as in file:///var/lib/archive".to_owned()),
            "s3" => bucket(rest),
            _ => Err(format!("the scheme {scheme}:// is not supported; {FORMS}")),
        }
    }
}

fn bucket(text: &str) -> Result<Location, String> {
    let (name, prefix) = text.split_once('/').unwrap_or((text, ""));
    let is_allowed = |char: char| char.is_ascii_alphanumeric() || ".-_".contains(char);
    if !name.starts_with(|char: char| char.is_ascii_alphanumeric()) || !name.chars().all(is_allowed)
    {
        return Err(
            "write s3://BUCKET/PREFIX; the server belongs in AWS_ENDPOINT_URL, and keys in \
            AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
                .to_owned(),
        );
    }
    let prefix = steps(&decoded(prefix)?)?;
    if prefix.len() > PREFIX_BYTES_MAX {
        return Err(format!("the prefix exceeds {PREFIX_BYTES_MAX} bytes"));
    }
    Ok(Location::Bucket { name: name.to_owned(), prefix })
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
            Self::Bucket { name, prefix } if prefix.is_empty() => write!(f, "s3://{name}"),
            Self::Bucket { name, prefix } => write!(f, "s3://{name}/{}", encoded(prefix)),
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
            ("s3://b/", "s3://b"),
            ("s3://my.b-1//a b/c/", "s3://my.b-1/a%20b/c"),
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
        for rest in ["", "/b", "..", "host:9000/b", "key:secret@b", "b/../c", &"b/".repeat(500)] {
            assert!(format!("s3://{rest}").parse::<Location>().is_err(), "{rest}");
        }
    }
}
