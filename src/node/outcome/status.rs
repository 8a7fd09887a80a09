//! A failure on the wire: the same detail in a status and inside a stream.

use prkdb_proto::{RpcStatus, v1};
use prkdb_types::ErrorCode;
use prost::Message as _;
use tonic::{Code, Status, metadata::MetadataMap};

use super::{Failure, Outcome};

/// Names the detail's type, as `google.protobuf.Any` does.
const DETAIL_TYPE: &str = "type.googleapis.com/prkdb.v1.ErrorDetail";

/// Returns the detail of a failure.
pub fn to_detail(failure: &Failure) -> v1::ErrorDetail {
    let outcome = match failure.outcome {
        Outcome::None => v1::Outcome::Unspecified,
        Outcome::NotApplied => v1::Outcome::NotApplied,
        Outcome::Unknown => v1::Outcome::Unknown,
    };
    let conflict = failure.conflict.as_deref();
    let changes = failure.changes.iter().flat_map(|changes| &changes.0);
    let refused_changes = changes.map(|(position, refusal)| v1::RefusedChange {
        position: *position,
        error: refusal.clone().map(|refusal| to_detail(&refusal.into())),
    });
    v1::ErrorDetail {
        code: failure.code.name().to_owned(),
        message: failure.message.clone().into_owned(),
        hint: failure.hint.clone().into_owned(),
        leader_address: failure.leader_address.to_string(),
        outcome: outcome.into(),
        current_version: failure.current_version,
        conflict_collection: conflict.map_or_default(|key| key.collection.clone()),
        conflict_key: conflict.map_or_default(|key| key.key.clone()),
        refused_changes: refused_changes.collect(),
    }
}

/// The longest message that is sent: clients accept 8 KiB of headers, which include the details.
const MESSAGE_BYTES_MAX: usize = 512;
/// Maximum length of a key in the details, for the same reason.
const KEY_BYTES_MAX: usize = 1024;

/// Cuts a text at the end of a character.
fn cut(text: &str) -> &str {
    text.get(..text.floor_char_boundary(MESSAGE_BYTES_MAX)).unwrap_or(text)
}

/// Returns the status of a failure, its detail inside.
pub fn to_status(failure: &Failure) -> Status {
    // A code that no server sends would be a defect here; a client sees it as an internal error.
    let code = failure.code.grpc_code().map_or(Code::Internal, Code::from);
    let message = cut(&failure.message).to_owned();
    let mut detail = to_detail(failure);
    detail.message.clone_from(&message);
    detail.hint = cut(&detail.hint).to_owned();
    if detail.conflict_key.len() > KEY_BYTES_MAX {
        detail.conflict_key.clear();
    }
    let detail =
        prost_types::Any { type_url: DETAIL_TYPE.to_owned(), value: detail.encode_to_vec() };
    let status = RpcStatus { code: code.into(), message: message.clone(), details: vec![detail] };
    let bytes = status.encode_to_vec().into();
    Status::with_details_and_metadata(code, message, bytes, MetadataMap::new())
}

/// Returns the failure in a status that [`to_status`] has made.
pub(crate) fn from_status(status: &Status) -> Option<Failure> {
    let detail = RpcStatus::decode(status.details()).ok()?.details.into_iter().next()?;
    Some(from_detail(v1::ErrorDetail::decode(detail.value.as_slice()).ok()?))
}

/// Returns the failure of a read or of a write of one key that another node has described.
fn from_detail(detail: v1::ErrorDetail) -> Failure {
    let outcome = match detail.outcome() {
        v1::Outcome::Unspecified => Outcome::None,
        v1::Outcome::NotApplied => Outcome::NotApplied,
        // No node sends `Applied`.
        v1::Outcome::Unknown | v1::Outcome::Applied => Outcome::Unknown,
    };
    let code = ErrorCode::from_name(&detail.code).unwrap_or(ErrorCode::Internal);
    let failure = Failure::new(code, detail.message).with_hint(detail.hint);
    Failure {
        outcome,
        leader_address: detail.leader_address.into(),
        current_version: detail.current_version,
        ..failure
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outcome::ConflictKey;

    #[test]
    fn every_code_keeps_its_number_and_name() {
        for code in ErrorCode::ALL {
            let status = to_status(&Failure::new(*code, "why").with_hint("do"));
            let expected = code.grpc_code().map_or(Code::Internal, Code::from);
            assert_eq!(status.code(), expected);
            let decoded = RpcStatus::decode(status.details()).unwrap();
            let detail = v1::ErrorDetail::decode(decoded.details[0].value.as_slice()).unwrap();
            assert_eq!((detail.code.as_str(), detail.hint.as_str()), (code.name(), "do"));
            assert_eq!(detail.outcome(), v1::Outcome::NotApplied);
        }
    }

    #[test]
    fn a_status_is_never_longer_than_clients_take() {
        let key = bytes::Bytes::from(vec![0xff; 64 << 10]);
        let conflict = Some(Box::new(ConflictKey { collection: "c".repeat(249), key }));
        let long = "\u{20ac}".repeat(10_000);
        for code in ErrorCode::ALL {
            let failure =
                Failure { conflict: conflict.clone(), ..Failure::new(*code, long.clone()) };
            let status = to_status(&failure.with_hint(long.clone()));
            // Each byte that is not ASCII takes three in a header, and details are in base64.
            let bytes = status.message().len() * 3 + status.details().len() * 4 / 3;
            assert!(bytes < 6 << 10, "{}: {bytes}", code.name());
            assert!(status.message().len() > 500);
        }
    }
}
