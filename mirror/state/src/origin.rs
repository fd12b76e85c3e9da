//! The origin header: where a mirrored record comes from.
//!
//! What it is        header `_o`, binary or as text, one for each hop; the last one is of the
//!                   gateway that wrote to this cluster. Layout in `docs/formats/mirror-state.md`.
//! Invariants        1. (site, incarnation, topic id, partition, offset) names a record for ever: a
//!                   topic that was deleted and created again has another id, a reinstalled gateway
//!                   another incarnation. 2. a record goes through a cluster once: the headers say
//!                   through which ones it went.

use kafka_lite::record_batch::{BatchHeader, RecordHeader, RecordHeaders};
use mirror_policy::limits::SITE_BYTES_MAX;

use crate::SourceKey;

mod format;

pub use format::{HeaderFormat, read_gap, read_timestamp};
pub use format::{OriginWriter, read_text_delivery};

/// Key of the origin header.
pub const ORIGIN_HEADER: &[u8] = b"_o";

/// Key of the header with the timestamp that was changed on the way, ms since 1970.
pub const TIMESTAMP_HEADER: &[u8] = b"_ots";

/// The key and the value of the header on a record whose time may be wrong.
pub const UNVERIFIED_HEADER: (&[u8], &[u8]) = (b"_clock", b"unverified");

/// Key of the gap marker: first missing offset and the end (exclusive). The record
/// that carries it is the first one behind the gap.
pub const GAP_HEADER: &[u8] = b"_gap";

/// The header of a record that is stored, but not published to MQTT subscribers.
pub const REPEAT_HEADER: &[u8] = b"mqtt.repeat";

/// Releases up to 0.8.0 added this header: whether `mqtt.topic` is inherited from a reading.
pub const INHERITED_HEADER: &[u8] = b"mqtt.inherited";

/// Length of a cluster id that is 16 random bytes in base64.
const KAFKA_ID_BYTES: usize = 22;

/// This gateway in the eyes of the centre.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Site {
    name: String,
    incarnation: [u8; 8],
    header_format: HeaderFormat,
}

/// A decoded origin header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin<'a> {
    /// Name of the gateway.
    pub site: &'a str,
    /// Its cluster, as [`incarnation_of`] gives it.
    pub incarnation: [u8; 8],
    /// The partition there.
    pub source: SourceKey,
    /// Offset there.
    pub offset: i64,
}

impl Site {
    /// A site; the incarnation tells a reinstalled gateway from its predecessor.
    ///
    /// # Errors
    /// A name that is empty or longer than [`SITE_BYTES_MAX`] bytes.
    pub fn new(name: &str, incarnation: [u8; 8]) -> Result<Self, String> {
        if name.is_empty() || name.len() > SITE_BYTES_MAX {
            return Err(format!("1 to {SITE_BYTES_MAX} bytes are expected"));
        }
        Ok(Self {
            name: name.to_owned(),
            incarnation,
            header_format: HeaderFormat::default(),
        })
    }

    /// The same site, writing its headers in this form.
    #[must_use]
    pub fn with_header_format(self, header_format: HeaderFormat) -> Self {
        Self {
            header_format,
            ..self
        }
    }

    /// How it writes its headers.
    pub const fn header_format(&self) -> HeaderFormat {
        self.header_format
    }

    /// Its cluster, as [`incarnation_of`] gives it.
    pub const fn incarnation(&self) -> [u8; 8] {
        self.incarnation
    }

    /// Its name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Writes the origin headers for a partition of `topic`.
    pub fn origin_writer(&self, topic: &str, source: SourceKey) -> OriginWriter {
        let origin = Origin {
            site: &self.name,
            incarnation: self.incarnation,
            source,
            offset: 0,
        };
        OriginWriter::new(self.header_format, &origin, topic)
    }

    /// The offset of our record with these headers, if the last hop was ours and this partition.
    pub fn own_offset(&self, source: &SourceKey, headers: RecordHeaders<'_>) -> Option<i64> {
        let origin = origins(headers).last()?;
        let is_own = origin.site == self.name
            && origin.incarnation == self.incarnation
            && origin.source == *source;
        is_own.then_some(origin.offset)
    }

    /// The first hop of this site among these headers.
    pub fn own_origin<'a>(&self, headers: RecordHeaders<'a>) -> Option<Origin<'a>> {
        origins(headers).find(|origin| origin.site == self.name)
    }

    /// Whether this gateway wrote the origin header.
    pub fn has_written(&self, origin: &Origin<'_>) -> bool {
        origin.incarnation == self.incarnation
    }

    /// Whether a copy with these headers went through this gateway before, or through the centre
    /// with this cluster id: forwarding it would close a loop. Names of sites do not count: on a
    /// way of several gateways two may have the same.
    pub fn is_loop(&self, headers: RecordHeaders<'_>, centre: &str) -> bool {
        origins(headers).any(|origin| self.has_written(&origin) || origin.is_of(centre))
    }
}

/// Whether another gateway's mirror produced this record, rather than a program that handed on the
/// headers of a record it had consumed. A mirror is an idempotent producer without transactions,
/// and puts its origin header last.
pub fn is_mirrored(batch: &BatchHeader, headers: RecordHeaders<'_>) -> bool {
    let last = headers.last().filter(|header| header.key == ORIGIN_HEADER);
    let origin = last.and_then(|header| Origin::decode(header.value?));
    // Zeros are the downlink's, and it fills no topic that is forwarded.
    let is_of_gateway = origin.is_some_and(|origin| origin.incarnation != [0; 8]);
    is_of_gateway && batch.producer().is_some() && !batch.is_transactional()
}

/// Whether a mirror adds this header to records.
pub fn is_mirror_header(header: &RecordHeader<'_>) -> bool {
    match header.key {
        ORIGIN_HEADER => header.value.and_then(Origin::decode).is_some(),
        key if key == UNVERIFIED_HEADER.0 => header.value == Some(UNVERIFIED_HEADER.1),
        REPEAT_HEADER | INHERITED_HEADER => true,
        key => key == GAP_HEADER || key == TIMESTAMP_HEADER,
    }
}

/// How origin headers name the cluster with this id. An id of Kafka's form, which a gateway
/// generates, is random: its first 8 bytes. Others may share a prefix (`redpanda.`): their hash.
#[must_use]
pub fn incarnation_of(cluster_id: &str) -> [u8; 8] {
    let is_base64 = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_".contains(byte);
    let bytes = cluster_id.as_bytes();
    match bytes.first_chunk() {
        Some(prefix) if bytes.len() == KAFKA_ID_BYTES && bytes.iter().all(is_base64) => *prefix,
        Some(_) | None => stable_hash(bytes).to_be_bytes(),
    }
}

/// FNV-1a with 64 bits. Its values are in headers and topic names, so it must never change.
pub fn stable_hash(bytes: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, step)
}

/// The origin headers in the order of the hops; values that are none are passed over.
pub fn origins(headers: RecordHeaders<'_>) -> impl Iterator<Item = Origin<'_>> {
    headers
        .filter(|header| header.key == ORIGIN_HEADER)
        .filter_map(|header| Origin::decode(header.value?))
}

impl<'a> Origin<'a> {
    /// Whether it names the cluster with this id. What a downlink brought has the id in the place
    /// of the site.
    fn is_of(&self, cluster_id: &str) -> bool {
        let is_same = self.incarnation == incarnation_of(cluster_id) || self.site == cluster_id;
        !cluster_id.is_empty() && is_same
    }

    /// Reads the value of an origin header; `None` if it is not one.
    #[must_use]
    pub fn decode(value: &'a [u8]) -> Option<Self> {
        format::read_binary_origin(value).or_else(|| format::read_text_origin(value))
    }
}

#[cfg(test)]
mod tests {
    use kafka_lite::primitive::Uuid;

    use super::{Origin, Site, incarnation_of};
    use crate::SourceKey;

    #[test]
    fn cluster_ids_with_a_common_prefix_are_told_apart() {
        assert_ne!(
            incarnation_of("redpanda.0f3c-1"),
            incarnation_of("redpanda.0f3c-2")
        );
        // What released gateways have written into their headers.
        assert_eq!(&incarnation_of("q1Sh-9_ISia_zwGINzRvyQ"), b"q1Sh-9_I");
    }

    #[test]
    fn an_origin_comes_back_and_a_cut_one_is_none() {
        let site = Site::new("gateway-7", [9; 8]).unwrap();
        let source = SourceKey {
            topic_id: Uuid([3; 16]),
            partition: 12,
        };
        let mut value = site.origin_writer("t", source).value(1 << 40).to_vec();
        let origin = Origin::decode(&value).unwrap();
        assert_eq!(
            (
                origin.site,
                origin.incarnation,
                origin.source,
                origin.offset
            ),
            ("gateway-7", [9; 8], source, 1 << 40)
        );
        for end in 0..value.len() {
            assert_eq!(Origin::decode(&value[..end]), None, "{end}");
        }
        value.push(0);
        assert_eq!(Origin::decode(&value), None);
        assert!(Site::new("", [0; 8]).is_err());
    }
}
