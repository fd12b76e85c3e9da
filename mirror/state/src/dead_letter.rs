//! Records that were refused for good, as they are put aside.
//!
//! What it is not    when that is done (`lane`, `downlink`), nor where to (the daemon).

use bytes::Bytes;
use kafka_lite::record_batch::{
    BatchBuilder, BatchOptions, BatchView, DecompressLimits, RecordHeader, RecordHeaders,
};

use crate::origin::{ORIGIN_HEADER, Origin, origins};

/// Header of a dead letter that says why it was refused.
pub const ERROR_HEADER: &[u8] = b"_error";

/// Header of a dead letter that names the mirror and the target partition: `NAME/PARTITION`.
const TARGET_HEADER: &[u8] = b"_mirror";

/// Header of a transform's dead letter.
const TRANSFORM_HEADER: &[u8] = b"_transform";

/// The header that follows it.
const SOURCE_HEADER: &[u8] = b"_source";

/// Header of a bridge's dead letter: `BRIDGE/PARTITION/OFFSET` of its record, or only `BRIDGE` for
/// a message of the other broker.
pub const BRIDGE_HEADER: &[u8] = b"_bridge";

/// Who has written a record of a dead-letter topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LetterWriter {
    /// This gateway's mirror of that name.
    Mirror(String),
    /// A mirror of this gateway that has not left its name, as under release 0.1.0.
    AnyMirror,
    /// The bridge of that name, which could not forward the message.
    Bridge(String),
    /// Any downlink.
    Downlink,
    /// A bridge that could not store a message, a transform, a client or another gateway.
    Other,
}

impl LetterWriter {
    /// `incarnation` is that of this gateway. The last headers decide, because a client may have
    /// chosen the earlier ones.
    #[must_use]
    pub fn of(headers: RecordHeaders<'_>, incarnation: [u8; 8]) -> Self {
        if let Some(name) = forwarding_bridge(headers) {
            return Self::Bridge(name.to_owned());
        }
        let Some(letter) = Letter::of(headers) else {
            return Self::Other;
        };
        let keys = Vec::from_iter(headers.map(|header| header.key));
        let is_own = letter.origin.incarnation == incarnation;
        match (keys.as_slice(), letter.target) {
            ([.., BRIDGE_HEADER | SOURCE_HEADER, _], _) => Self::Other,
            (_, Some((name, _))) if is_own => Self::Mirror(name.to_owned()),
            (_, None) if is_own => Self::AnyMirror,
            _ if letter.origin.incarnation == [0; 8] => Self::Downlink,
            _ => Self::Other,
        }
    }

    /// Whether a retry of this mirror sends the record.
    #[must_use]
    pub fn is_retried_by(&self, mirror: &str) -> bool {
        match self {
            Self::Mirror(name) => name == mirror,
            Self::AnyMirror => true,
            Self::Bridge(_) | Self::Downlink | Self::Other => false,
        }
    }
}

fn forwarding_bridge(headers: RecordHeaders<'_>) -> Option<&str> {
    let all = Vec::from_iter(headers);
    let [bridge, error] = all.last_chunk()?;
    let is_letter = bridge.key == BRIDGE_HEADER && error.key == ERROR_HEADER;
    let place = str::from_utf8(bridge.value.filter(|_| is_letter)?).ok()?;
    place.split_once('/').map(|(name, _)| name)
}

/// What the headers of a dead letter say.
pub struct Letter<'a> {
    /// Where the refused record is stored.
    pub origin: Origin<'a>,
    /// Mirror and target partition; `None` in those of the downlink and of release 0.1.0.
    pub target: Option<(&'a str, i32)>,
}

impl<'a> Letter<'a> {
    /// `None` for a record that no mirror has put aside.
    pub fn of(headers: RecordHeaders<'a>) -> Option<Self> {
        headers.last().filter(|last| last.key == ERROR_HEADER)?;
        let target = headers.filter(|one| one.key == TARGET_HEADER).last();
        let target = target.and_then(|header| {
            let (name, partition) = str::from_utf8(header.value?).ok()?.split_once('/')?;
            Some((name, partition.parse().ok()?))
        });
        let origin = origins(headers).last()?;
        Some(Self { origin, target })
    }
}

/// Whether a transform put the record aside. It then holds what the transform was to remove.
pub fn is_of_transform(mut headers: RecordHeaders<'_>) -> bool {
    headers.any(|header| header.key == TRANSFORM_HEADER)
}

/// The headers that a dead letter had when it was first sent.
pub fn original_headers(headers: RecordHeaders<'_>) -> Vec<RecordHeader<'_>> {
    let mut all: Vec<RecordHeader<'_>> = headers.collect();
    all.pop_if(|last| last.key == ERROR_HEADER);
    all.pop_if(|last| last.key == TARGET_HEADER);
    all.pop_if(|last| {
        let origin = last.value.and_then(Origin::decode);
        last.key == ORIGIN_HEADER && origin.is_some_and(|origin| origin.source.is_retry())
    });
    all
}

/// The records of a batch with headers for the reason and for the mirror and partition that refused
/// them; `None` if it cannot be read.
pub fn dead_letter(batch: &[u8], reason: &str, target: Option<(&str, i32)>) -> Option<Bytes> {
    let target = target.map(|(mirror, partition)| format!("{mirror}/{partition}"));
    let (view, _) = BatchView::split_first(batch).ok()??;
    let mut scratch = Vec::new();
    // The mirror's headers may have taken a record of the largest size above the default bound.
    let limits = DecompressLimits {
        output_bytes_max: DecompressLimits::default().output_bytes_max + (1 << 20),
    };
    let records = view.records(&limits, &mut scratch).ok()?;
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for record in records {
        let record = record.ok()?;
        let mut headers: Vec<RecordHeader<'_>> = record.headers.collect();
        headers.extend(target.iter().map(|target| RecordHeader {
            key: TARGET_HEADER,
            value: Some(target.as_bytes()),
        }));
        headers.push(RecordHeader {
            key: ERROR_HEADER,
            value: Some(reason.trim().as_bytes()),
        });
        builder
            .append(record.timestamp, record.key, record.value, &headers)
            .ok()?;
    }
    builder.finish().ok().map(Bytes::from)
}

#[cfg(test)]
mod tests {
    use super::dead_letter;
    use kafka_lite::record_batch::{
        BatchBuilder, BatchOptions, BatchView, DecompressLimits, RecordHeader,
    };

    #[test]
    fn a_dead_letter_is_the_record_with_the_reason_behind_its_headers() {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        let own = RecordHeader {
            key: b"a",
            value: Some(b"b"),
        };
        builder
            .append(7, Some(b"key"), Some(b"value"), &[own])
            .unwrap();
        let batch = dead_letter(&builder.finish().unwrap(), "MESSAGE_TOO_LARGE ", None).unwrap();
        let (view, rest) = BatchView::split_first(&batch).unwrap().unwrap();
        assert!(rest.is_empty());
        let mut scratch = Vec::new();
        let mut records = view
            .records(&DecompressLimits::default(), &mut scratch)
            .unwrap();
        let record = records.next().unwrap().unwrap();
        assert_eq!(
            (record.timestamp, record.key, record.value),
            (7, Some(&b"key"[..]), Some(&b"value"[..]))
        );
        let headers: Vec<_> = record.headers.collect();
        assert_eq!(headers.len(), 2);
        assert_eq!(headers[0], own);
        assert_eq!(headers[1].key, b"_error");
        assert_eq!(headers[1].value, Some(&b"MESSAGE_TOO_LARGE"[..]));
        assert_eq!(dead_letter(b"no batch", "", None), None);
    }
}
