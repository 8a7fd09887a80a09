//! Turns the failures of a store into errors that say what to do, and that show no secret.

use std::error::Error as StdError;

use prkdb_archive::Error;
use prkdb_types::ErrorCode;

/// The characters that are shown of a store's code, and of its message.
const SHOWN_CHARS_MAX: usize = 200;
const RIGHTS_HINT: &str = "check the AWS_* variables; an archive needs s3:ListBucket, s3:GetObject, s3:PutObject and s3:DeleteObject";
const REGION_HINT: &str = "set AWS_REGION to the region of the bucket";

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
    ("NotImplemented", ErrorCode::Unsupported, "use a store that supports conditional writes"),
    (
        "invalid peer certificate",
        ErrorCode::ArchiveUnavailable,
        "set AWS_CA_BUNDLE to the certificate authority of the store",
    ),
];

/// Returns the code and the message in the body of a refusal. The rest may repeat the request, with its token.
pub(crate) fn summary(body: &[u8]) -> String {
    let body = String::from_utf8_lossy(body);
    let fields = ["Code", "Message"].into_iter().filter_map(|name| {
        let (_, rest) = body.split_once(&format!("<{name}>"))?;
        let chars = rest.chars().take_while(|char| *char != '<').filter(|char| !char.is_control());
        Some(chars.take(SHOWN_CHARS_MAX).collect::<String>())
    });
    fields.collect::<Vec<_>>().join(": ")
}

/// Returns the first cause of an error. The others only wrap it.
pub(crate) fn deepest(error: &(dyn StdError + 'static)) -> String {
    let first = std::iter::successors(Some(error), |error| (*error).source()).last();
    let text = first.unwrap_or(error).to_string();
    text.replace("Server returned non-2xx status code:", "the store answers")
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
    let (code, hint) = match KNOWN.iter().find(|(words, ..)| cause.contains(words)) {
        Some((_, code, hint)) => (*code, *hint),
        None if matches!(error, PermissionDenied { .. } | Unauthenticated { .. }) => {
            (ErrorCode::PermissionDenied, RIGHTS_HINT)
        }
        None => {
            return Error::unavailable(format!("cannot {action}: {cause}"))
                .with_hint("check the store, and AWS_ENDPOINT_URL");
        }
    };
    Error::new(code, format!("cannot {action}: {cause}")).with_hint(hint)
}
