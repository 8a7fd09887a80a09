//! Turns the failures of a store into errors that say what to do, and that show no secret.

use std::{error::Error as StdError, fmt};

use prkdb_archive::Error;
use prkdb_types::ErrorCode;

/// The characters that are shown of a store's code, and of its message.
const SHOWN_CHARS_MAX: usize = 200;
const RIGHTS_HINT: &str = "check the AWS_* variables; an archive needs s3:ListBucket, s3:GetObject, s3:PutObject and s3:DeleteObject";
const REGION_HINT: &str = "set AWS_REGION to the region of the bucket";

const STORE_HINT: &str = "check the store, and AWS_ENDPOINT_URL";
const REFUSAL_HINT: &str = "check AWS_ENDPOINT_URL and the encryption variables; if the store does not support checksums, set AWS_REQUEST_CHECKSUM_CALCULATION=when_required";
/// Precedes the status of a response in the text of an error.
const ANSWERS: &str = "the store answers";

/// Lowercase words with which a store specifies the part of a request that it refuses, each with its hint.
const REFUSED_PARTS: [(&str, &str); 3] = [
    (
        "checksum",
        "set AWS_REQUEST_CHECKSUM_CALCULATION=when_required, and do not set AWS_CHECKSUM_ALGORITHM",
    ),
    (
        "encryption",
        "check AWS_SERVER_SIDE_ENCRYPTION, AWS_SSE_KMS_KEY_ID and AWS_SSE_CUSTOMER_KEY_BASE64",
    ),
    ("if-none-match", "use a store that supports conditional writes"),
];

/// Words with which stores refuse an object for lack of space.
const FULL: [&str; 3] = ["Insufficient Storage", "StorageFull", "QuotaExceeded"];

/// Words in a failure, with its code and its hint.
const KNOWN: [(&str, ErrorCode, &str); 9] = [
    (
        "empty path segment",
        ErrorCode::ArchiveUnavailable,
        "delete that foreign object, or specify the cluster with --cluster ID",
    ),
    ("NoSuchBucket", ErrorCode::ArchiveNotFound, "create the bucket, or check AWS_ENDPOINT_URL"),
    ("RequestTimeTooSkewed", ErrorCode::ArchiveUnavailable, "set the clock of this machine"),
    ("ExpiredToken", ErrorCode::PermissionDenied, "renew AWS_SESSION_TOKEN"),
    ("InvalidToken", ErrorCode::PermissionDenied, "check AWS_SESSION_TOKEN"),
    ("AuthorizationHeaderMalformed", ErrorCode::ArchiveUnavailable, REGION_HINT),
    ("Received redirect", ErrorCode::ArchiveUnavailable, REGION_HINT),
    (
        "InvalidObjectState",
        ErrorCode::PermissionDenied,
        "restore the object from its cold storage class, and exclude the archive from lifecycle transitions",
    ),
    (
        "invalid peer certificate",
        ErrorCode::ArchiveUnavailable,
        "set AWS_CA_BUNDLE to the certificate authority of the store",
    ),
];

/// A request did not receive a complete response.
#[derive(Debug)]
pub(crate) struct NetworkError(pub(crate) String);

impl fmt::Display for NetworkError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl StdError for NetworkError {}

/// Returns the code, the message and the name of the header in the body of a refusal. The rest may repeat the request, with its token.
pub(crate) fn summary(body: &[u8]) -> String {
    let body = String::from_utf8_lossy(body);
    let fields = ["Code", "Message", "Header"].into_iter().filter_map(|name| {
        let (_, rest) = body.split_once(&format!("<{name}>"))?;
        let chars = rest.chars().take_while(|char| *char != '<').filter(|char| !char.is_control());
        Some(chars.take(SHOWN_CHARS_MAX).collect::<String>())
    });
    fields.collect::<Vec<_>>().join(": ")
}

/// Returns the first cause of an error. The others only wrap it.
fn root_cause<'a>(error: &'a (dyn StdError + 'static)) -> &'a (dyn StdError + 'static) {
    error.source().map_or(error, root_cause)
}

/// Returns the text of an error's first cause.
pub(crate) fn deepest(error: &(dyn StdError + 'static)) -> String {
    root_cause(error)
        .to_string()
        .replace("Server returned non-2xx status code:", ANSWERS)
        .trim_end_matches([':', ' '])
        .to_owned()
}

/// Returns whether a request has failed only because its object is not there.
pub(crate) fn is_missing_object(error: &object_store::Error) -> bool {
    matches!(error, object_store::Error::NotFound { .. })
        && !deepest(error).contains("NoSuchBucket")
}

/// Returns the error of an action, such as `read s3://bucket/name`.
pub(crate) fn failed(action: &str, error: &object_store::Error) -> Error {
    use object_store::Error::{PermissionDenied, Unauthenticated};
    let cause = deepest(error);
    if FULL.iter().any(|words| cause.contains(words)) {
        return Error::full(format!("cannot {action}: {cause}"));
    }
    let status = status_in(&cause);
    let is_transient = root_cause(error).is::<NetworkError>()
        || matches!(status, Some(408 | 409 | 429 | 500 | 502..))
        || cause.contains("RequestTimeout");
    let (code, hint) = match KNOWN.iter().find(|(words, ..)| cause.contains(words)) {
        Some((_, code, hint)) => (*code, *hint),
        None if matches!(error, PermissionDenied { .. } | Unauthenticated { .. }) => {
            (ErrorCode::PermissionDenied, RIGHTS_HINT)
        }
        None if is_transient => {
            return Error::unavailable(format!("cannot {action}: {cause}")).with_hint(STORE_HINT);
        }
        None if status == Some(501) || cause.contains("NotImplemented") => {
            (ErrorCode::Unsupported, refusal_hint(&cause))
        }
        None => (ErrorCode::ArchiveUnavailable, refusal_hint(&cause)),
    };
    Error::new(code, format!("cannot {action}: {cause}")).with_hint(hint)
}

/// Returns the status of a response. `object_store` does not export the error type that has it.
fn status_in(cause: &str) -> Option<u16> {
    cause.strip_prefix(ANSWERS)?.split_whitespace().next()?.parse().ok()
}

fn refusal_hint(cause: &str) -> &'static str {
    let cause = cause.to_ascii_lowercase();
    let part = REFUSED_PARTS.iter().find(|(word, _)| cause.contains(word));
    part.map_or(REFUSAL_HINT, |(_, hint)| hint)
}
