//! The arrival of a record whose timestamp the broker has taken from a device's payload.
//!
//! Layout            `docs/formats/mqtt-rules.md`.

use crate::record_batch::Record;

/// The header with the broker's clock at the arrival, in ms since 1970 as decimal text.
pub const ARRIVAL_HEADER: &[u8] = b"mqtt.arrival";

/// The header by which a mirror says that it has corrected the arrival: the timestamp minus the
/// arrival, in ms as decimal text. It does not fit a record that has only copied both headers.
pub const SKEW_HEADER: &[u8] = b"mqtt.skew";

/// The header that a mirror or a downlink adds.
const ORIGIN_HEADER: &[u8] = b"_o";

/// How far a device's time may be ahead of its confirmed arrival; Kafka 4 allows as much by
/// default. A later time is replaced.
pub const DEVICE_AHEAD_MAX_MS: i64 = 3_600_000;

/// A device's time that is further ahead of it is forwarded with the mark that it is unverified.
pub const DEVICE_AHEAD_UNMARKED_MS: i64 = 20 * 60_000;

/// When a record with a device's time arrived, in ms since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrival {
    /// By the clock of this site.
    Local(i64),
    /// At another site, whose mirror has corrected it.
    Forwarded(i64),
}

impl Arrival {
    /// `None` if the record has none, or only that of another record or of an unknown clock.
    #[must_use]
    pub fn of(record: &Record<'_>) -> Option<Self> {
        let header = |key: &[u8]| { record.headers }.find(|header| header.key == key);
        let number = |value: Option<&[u8]>| str::from_utf8(value?).ok()?.parse::<i64>().ok();
        let arrival_ms = number(header(ARRIVAL_HEADER)?.value)?;
        match header(SKEW_HEADER) {
            Some(skew) => {
                let timestamp_ms = arrival_ms.checked_add(number(skew.value)?)?;
                (timestamp_ms == record.timestamp).then_some(Self::Forwarded(arrival_ms))
            }
            None => header(ORIGIN_HEADER)
                .is_none()
                .then_some(Self::Local(arrival_ms)),
        }
    }

    /// Its time.
    #[must_use]
    pub const fn ms(self) -> i64 {
        let (Self::Local(arrival_ms) | Self::Forwarded(arrival_ms)) = self;
        arrival_ms
    }
}

/// The time from which every age of a record counts: its [`Arrival`], or else its timestamp.
#[must_use]
pub fn arrival_ms(record: &Record<'_>) -> i64 {
    Arrival::of(record).map_or(record.timestamp, Arrival::ms)
}

#[cfg(test)]
mod tests {
    use super::Arrival;
    use crate::record_batch::{Record, RecordHeader, decode_payload, encode_payload};

    #[test]
    fn another_sites_arrival_counts_only_beside_the_timestamp_that_its_mirror_has_sent() {
        for (text, expected) in [
            ("", None),
            ("mqtt.arrival=soon", None),
            ("mqtt.arrival=900", Some(Arrival::Local(900))),
            ("mqtt.arrival=900 _o=x", None),
            (
                "mqtt.arrival=900 mqtt.skew=-400 _o=x",
                Some(Arrival::Forwarded(900)),
            ),
            (
                "mqtt.arrival=900 mqtt.skew=-400",
                Some(Arrival::Forwarded(900)),
            ),
            ("mqtt.arrival=900 mqtt.skew=-399", None),
        ] {
            let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
            let headers = pairs.map(|(key, value)| RecordHeader {
                key: key.as_bytes(),
                value: Some(value.as_bytes()),
            });
            let mut payload = Vec::new();
            encode_payload(&mut payload, None, None, headers);
            let record = Record {
                timestamp: 500,
                ..decode_payload(&payload).unwrap()
            };
            assert_eq!(Arrival::of(&record), expected, "{text}");
        }
    }
}
