//! The arrival of a record whose timestamp the broker has taken from a device's payload.

use crate::record_batch::Record;

/// The header with the broker's clock at the arrival, in ms since 1970 as decimal text.
pub const ARRIVAL_HEADER: &[u8] = b"mqtt.arrival";

/// When a record arrived, in ms since 1970. Without that header, it is its timestamp.
#[must_use]
pub fn arrival_ms(record: &Record<'_>) -> i64 {
    let mut headers = record.headers;
    let header = headers.find(|header| header.key == ARRIVAL_HEADER);
    let text = header.and_then(|header| str::from_utf8(header.value?).ok());
    text.and_then(|text| text.parse().ok())
        .unwrap_or(record.timestamp)
}
