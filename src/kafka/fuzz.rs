//! Entry point of the fuzz target.

use bytes::Bytes;

use super::requests::Request;

/// Reads a request without its length; returns whether it is valid.
pub fn read_request(bytes: &[u8]) -> bool {
    Request::read(&mut Bytes::copy_from_slice(bytes)).is_ok()
}
