//! How much memory a request is going to need, guessed before it is read.
//!
//! What it is        an upper guess per API from the length of the frame, and a second look at
//!                   its elements when it is there.
//! Invariants        1. the guess is at least the buffer that the frame is read into.
//! Source            Redpanda also reserves memory before it reads a request.

use daemon_access::limits::REQUEST_OVERHEAD_BYTES;
use daemon_runtime::frame_pool::buffer_bytes;
use kafka_lite::api::{ApiKey, Request};

use crate::limits::{REQUEST_ELEMENT_BYTES, UNCOUNTED_FRAME_BYTES};

/// End of the API key in a frame, length prefix included (exclusive).
pub(super) const KEY_END: usize = 6;

/// Bytes to reserve for a frame of `frame_bytes` (length prefix included) with this key.
pub(super) fn estimate_bytes(key: Option<ApiKey>, frame_bytes: usize) -> u64 {
    let buffer_bytes = u64::try_from(buffer_bytes(frame_bytes)).unwrap_or(u64::MAX);
    let frame_bytes = u64::try_from(frame_bytes).unwrap_or(u64::MAX);
    let factor = match key {
        // Record data is a part of the frame and is not copied.
        Some(ApiKey::Produce) => 1,
        // The decoded form of many small fields is larger than the fields.
        _ => 4,
    };
    frame_bytes
        .saturating_mul(factor)
        .max(buffer_bytes)
        .saturating_add(REQUEST_OVERHEAD_BYTES)
}

/// Bytes for the elements of a request where they take more than twice what was guessed; `None`
/// otherwise, and for a body that its handler is going to refuse.
pub(super) fn long_list_bytes(
    key: ApiKey,
    version: i16,
    body: &[u8],
    elements_max: usize,
) -> Option<u64> {
    if body.len() <= UNCOUNTED_FRAME_BYTES {
        return None;
    }
    let elements = Request::count_elements(key, version, body, elements_max)?;
    let bytes = u64::try_from(elements).ok()? * REQUEST_ELEMENT_BYTES;
    (bytes > 2 * estimate_bytes(Some(key), body.len())).then_some(bytes)
}

/// The API of a frame if its first [`KEY_END`] bytes are there and it is supported.
pub(super) fn peek_key(buffered: &[u8]) -> Option<ApiKey> {
    let code: [u8; 2] = buffered.get(4..KEY_END)?.try_into().ok()?;
    ApiKey::from_code(i16::from_be_bytes(code))
}

#[cfg(test)]
mod tests {
    use kafka_lite::api::ApiKey;

    use super::{estimate_bytes, peek_key};
    use daemon_access::limits::REQUEST_OVERHEAD_BYTES;

    #[test]
    fn produce_counts_once_and_the_rest_with_its_decoded_form() {
        let produce = peek_key(&[0, 0, 0, 9, 0, 0]);
        assert_eq!(produce, Some(ApiKey::Produce));
        assert_eq!(estimate_bytes(produce, 1000), 1000 + REQUEST_OVERHEAD_BYTES);
        assert_eq!(
            estimate_bytes(produce, 600_000),
            (1 << 20) + REQUEST_OVERHEAD_BYTES
        );
        assert_eq!(peek_key(&[0, 0, 0, 9, 0]), None);
        assert_eq!(estimate_bytes(None, 1000), 4000 + REQUEST_OVERHEAD_BYTES);
    }
}
