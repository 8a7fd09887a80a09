//! Headers that change the meaning of a body. A body is stored as its bytes, so a request with one is refused.

use hyper::{
    HeaderMap, StatusCode,
    header::{CONTENT_ENCODING, CONTENT_RANGE, HeaderName, TRANSFER_ENCODING},
};

use super::{Error, Result, reply::invalid};

pub(super) fn check(headers: &HeaderMap) -> Result<()> {
    if headers.contains_key(CONTENT_RANGE) {
        let failure = invalid("partial bodies (Content-Range) are not supported");
        return Err(failure.hint("send the whole body").into());
    }
    for (name, plain) in [(CONTENT_ENCODING, "identity"), (TRANSFER_ENCODING, "chunked")] {
        if let Some(coding) = other_coding(headers, &name, plain) {
            let failure = invalid(format!(
                "compressed bodies are not supported ({name}: {coding:.40})"
            ))
            .hint("send the body uncompressed, or omit the header to store the compressed bytes");
            return Err(Error::from(failure).with_status(StatusCode::UNSUPPORTED_MEDIA_TYPE));
        }
    }
    Ok(())
}

fn other_coding<'h>(headers: &'h HeaderMap, name: &HeaderName, plain: &str) -> Option<&'h str> {
    let lists = headers.get_all(name).into_iter().map(|value| value.to_str().unwrap_or("?"));
    let mut codings = lists.flat_map(|list| list.split(',')).map(str::trim);
    codings.find(|coding| !coding.is_empty() && !coding.eq_ignore_ascii_case(plain))
}
