//! The binary and the text form of the headers that Sluice adds to a record.
//!
//! Invariants        1. readers accept both forms, whatever is configured.
//!                   2. the form changes neither which records a batch has nor what their headers
//!                      mean, so a batch in flight may be resent in the other one.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kafka_lite::primitive::Uuid;
use kafka_lite::record_batch::RecordHeader;

use super::{GAP_HEADER, ORIGIN_HEADER, Origin, TIMESTAMP_HEADER};
use crate::SourceKey;

/// The MQTT listener adds this header, with 16 random bytes, to wills and to messages with QoS 2.
const DELIVERY_HEADER: &[u8] = b"mqtt.delivery";
const DELIVERY_BYTES: usize = 16;

/// The first byte of a binary origin.
const BINARY_VERSION: u8 = 1;

/// Bytes of an incarnation and a topic id.
const ID_BYTES: usize = 8 + 16;

/// How a mirror writes the values of its headers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HeaderFormat {
    /// Big-endian numbers. Releases before 0.5.0 read only this form.
    #[default]
    Binary,
    /// UTF-8.
    Text,
}

impl HeaderFormat {
    /// The value of [`TIMESTAMP_HEADER`].
    pub fn timestamp(self, timestamp_ms: i64) -> Vec<u8> {
        match self {
            Self::Binary => timestamp_ms.to_be_bytes().to_vec(),
            Self::Text => timestamp_ms.to_string().into_bytes(),
        }
    }

    /// The value of [`GAP_HEADER`]; `end` is exclusive.
    pub fn gap(self, start: i64, end: i64) -> Vec<u8> {
        match self {
            Self::Binary => [start.to_be_bytes(), end.to_be_bytes()].concat(),
            Self::Text => format!("{start}..{end}").into_bytes(),
        }
    }

    /// New values for the binary headers that Sluice has added to a record before this hop.
    pub fn convert(self, headers: &[RecordHeader<'_>]) -> Converted {
        let mut values = Vec::new();
        if self == Self::Text {
            let has_origin = headers.iter().any(|header| header.key == ORIGIN_HEADER);
            for (index, header) in headers.iter().enumerate() {
                if let Some(value) = text_of(header, has_origin) {
                    values.push((index, value));
                }
            }
        }
        Converted(values)
    }
}

/// New values for some headers of a record, by their index.
pub struct Converted(Vec<(usize, Vec<u8>)>);

impl Converted {
    pub fn apply<'a>(&'a self, headers: &mut [RecordHeader<'a>]) {
        for (index, value) in &self.0 {
            if let Some(header) = headers.get_mut(*index) {
                header.value = Some(value);
            }
        }
    }
}

/// `None` for a header that stays as it is. Without an origin, no mirror has added any.
fn text_of(header: &RecordHeader<'_>, has_origin: bool) -> Option<Vec<u8>> {
    let value = header.value?;
    match header.key {
        ORIGIN_HEADER => {
            let origin = read_binary_origin(value)?;
            // The binary form does not name the topic.
            let mut writer = OriginWriter::new(HeaderFormat::Text, &origin, "");
            Some(writer.value(origin.offset).to_vec())
        }
        TIMESTAMP_HEADER if has_origin => {
            Some(HeaderFormat::Text.timestamp(read_timestamp(value)?))
        }
        GAP_HEADER if has_origin => {
            let (start, end) = read_gap(value)?;
            Some(HeaderFormat::Text.gap(start, end))
        }
        DELIVERY_HEADER if value.len() == DELIVERY_BYTES => {
            Some(URL_SAFE_NO_PAD.encode(value).into_bytes())
        }
        _ => None,
    }
}

/// The original value of an MQTT delivery header that a mirror has converted to text.
pub fn read_text_delivery(header: &RecordHeader<'_>) -> Option<[u8; DELIVERY_BYTES]> {
    read_base64(header.value.filter(|_| header.key == DELIVERY_HEADER)?)
}

/// Reads the value of [`TIMESTAMP_HEADER`]. As a binary number, eight digits would be 100 million
/// years.
#[must_use]
pub fn read_timestamp(value: &[u8]) -> Option<i64> {
    let text = str::from_utf8(value).ok();
    text.and_then(|text| text.parse().ok())
        .or_else(|| read_big_endian(value))
}

/// Reads the value of [`GAP_HEADER`]: the first missing offset, and the exclusive end.
#[must_use]
pub fn read_gap(value: &[u8]) -> Option<(i64, i64)> {
    read_text_gap(value).or_else(|| {
        let (start, end) = value.split_at_checked(8)?;
        Some((read_big_endian(start)?, read_big_endian(end)?))
    })
}

fn read_text_gap(value: &[u8]) -> Option<(i64, i64)> {
    let (start, end) = str::from_utf8(value).ok()?.split_once("..")?;
    Some((start.parse().ok()?, end.parse().ok()?))
}

fn read_big_endian(bytes: &[u8]) -> Option<i64> {
    bytes.try_into().ok().map(i64::from_be_bytes)
}

fn read_base64<const BYTES: usize>(text: &[u8]) -> Option<[u8; BYTES]> {
    let mut bytes = [0; BYTES];
    let length = URL_SAFE_NO_PAD.decode_slice(text, &mut bytes).ok()?;
    (length == BYTES).then_some(bytes)
}

/// Writes the origin headers of one source partition. They differ only in the offset, which is
/// last so that a codec finds one long match.
#[derive(Debug)]
pub struct OriginWriter {
    format: HeaderFormat,
    value: Vec<u8>,
    prefix_bytes: usize,
}

impl OriginWriter {
    /// Takes all of `origin` but its offset.
    pub(super) fn new(format: HeaderFormat, origin: &Origin<'_>, topic: &str) -> Self {
        let site = origin.site;
        let partition = origin.source.partition;
        let id = [origin.incarnation.as_slice(), &origin.source.topic_id.0].concat();
        let value = match format {
            HeaderFormat::Binary => {
                let head = [BINARY_VERSION, u8::try_from(site.len()).unwrap_or(u8::MAX)];
                [
                    head.as_slice(),
                    site.as_bytes(),
                    &id,
                    &partition.to_be_bytes(),
                ]
                .concat()
            }
            HeaderFormat::Text => {
                let id = URL_SAFE_NO_PAD.encode(id);
                format!("{site}/{topic}/{id}/{partition}/").into_bytes()
            }
        };
        Self {
            format,
            prefix_bytes: value.len(),
            value,
        }
    }

    /// The value for the record at `offset`.
    pub fn value(&mut self, offset: i64) -> &[u8] {
        self.value.truncate(self.prefix_bytes);
        match self.format {
            HeaderFormat::Binary => self.value.extend(offset.to_be_bytes()),
            HeaderFormat::Text => self.value.extend(offset.to_string().as_bytes()),
        }
        &self.value
    }

    /// An estimate of the bytes that a record needs besides its key, value and own headers.
    pub fn record_overhead_bytes(&self) -> usize {
        /// The fields of a record, the key of the origin header and its offset.
        const FIXED_BYTES: usize = 30;
        const BYTES_MIN: usize = 80;
        BYTES_MIN.max(self.prefix_bytes + FIXED_BYTES)
    }
}

pub(super) fn read_binary_origin(value: &[u8]) -> Option<Origin<'_>> {
    let (length, rest) = value.strip_prefix(&[BINARY_VERSION])?.split_first()?;
    let (site, rest) = rest.split_at_checked(usize::from(*length))?;
    let (id, rest) = rest.split_first_chunk()?;
    let (partition, offset) = rest.split_first_chunk()?;
    origin_of(
        str::from_utf8(site).ok()?,
        id,
        i32::from_be_bytes(*partition),
        read_big_endian(offset)?,
    )
}

/// `SITE/TOPIC/ID/PARTITION/OFFSET`, where only the site may contain a slash.
pub(super) fn read_text_origin(value: &[u8]) -> Option<Origin<'_>> {
    let mut fields = str::from_utf8(value).ok()?.rsplitn(5, '/');
    let offset = fields.next()?.parse().ok()?;
    let partition = fields.next()?.parse().ok()?;
    let id = read_base64(fields.next()?.as_bytes())?;
    let _topic = fields.next()?;
    origin_of(fields.next()?, &id, partition, offset)
}

fn origin_of<'a>(
    site: &'a str,
    id: &[u8; ID_BYTES],
    partition: i32,
    offset: i64,
) -> Option<Origin<'a>> {
    Some(Origin {
        site,
        incarnation: *id.first_chunk()?,
        source: SourceKey {
            topic_id: Uuid(*id.last_chunk()?),
            partition,
        },
        offset,
    })
}

#[cfg(test)]
mod tests {
    use super::HeaderFormat::{Binary, Text};
    use super::{
        Origin, OriginWriter, RecordHeader, SourceKey, Uuid, read_gap, read_text_delivery,
        read_timestamp,
    };

    const ID: &str = "AAAAAAAAAAD_____________________";
    const ORIGIN: Origin<'static> = Origin {
        site: "Köln/hall 2",
        incarnation: [0; 8],
        source: SourceKey::retry_of(Uuid([0xff; 16])),
        offset: 1500,
    };

    #[test]
    fn a_text_origin_names_site_and_topic_and_other_text_is_no_origin() {
        let text = format!("Köln/hall 2/mqtt/{ID}/-1/1500");
        let mut writer = OriginWriter::new(Text, &ORIGIN, "mqtt");
        writer.value(i64::MAX);
        assert_eq!(writer.value(1500), text.as_bytes());
        assert_eq!(Origin::decode(text.as_bytes()), Some(ORIGIN));
        for other in ["", "a/b/c/0/1", "t/ID/0/1", "s/t/IDAA/0/1", "s/t/ID/0/"] {
            let other = other.replace("ID", ID);
            assert_eq!(Origin::decode(other.as_bytes()), None, "{other}");
        }
    }

    #[test]
    fn text_with_the_length_of_the_binary_form_is_read_as_text() {
        for format in [Binary, Text] {
            // 0x2e2e is two dots.
            for number in [-1, 0, 0x2e2e, 1_234_567, 12_345_678, 1_800_000_000_000] {
                assert_eq!(read_timestamp(&format.timestamp(number)), Some(number));
                let gap = format.gap(number, number + 1);
                assert_eq!(read_gap(&gap), Some((number, number + 1)));
            }
        }
    }

    #[test]
    fn the_headers_of_earlier_hops_become_text_and_those_of_clients_stay() {
        let binary = [
            ("trace", vec![7; 16]),
            ("mqtt.delivery", vec![0; 16]),
            ("_ots", Binary.timestamp(200)),
            ("_gap", Binary.gap(3, 200)),
            (
                "_o",
                OriginWriter::new(Binary, &ORIGIN, "t").value(9).to_vec(),
            ),
        ];
        let mut headers = binary.each_ref().map(|(key, value)| RecordHeader {
            key: key.as_bytes(),
            value: Some(value),
        });
        assert!(Binary.convert(&headers).0.is_empty());
        assert!(Text.convert(&headers[2..4]).0.is_empty());
        let converted = Text.convert(&headers);
        converted.apply(&mut headers);
        let values = headers.map(|header| str::from_utf8(header.value.unwrap()).unwrap());
        let origin = format!("Köln/hall 2//{ID}/-1/9");
        assert_eq!(values[2..], ["200", "3..200", origin.as_str()]);
        assert_eq!(values[0].as_bytes(), [7; 16]);
        assert_eq!(read_text_delivery(&headers[1]), Some([0; 16]));
    }
}
