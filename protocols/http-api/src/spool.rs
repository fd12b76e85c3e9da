//! A body in memory. It arrives whole before any of it is stored, so that a request which breaks
//! off stores nothing. Many records are kept compressed, which takes a fraction of their size.

use std::io::{Read, Write};

use flate2::Compression;
use flate2::bufread::MultiGzDecoder;
use flate2::write::GzEncoder;

use crate::Refusal;
use crate::limits::{BODY_BYTES_MAX, INFLATE_STEP_BYTES, LINES_BYTES_MAX, UNCOMPRESSED_BYTES_MAX};
use crate::route::Format;

/// How large a body may be.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// Before and after gzip. If this is above `uncompressed_bytes`, the body may stay compressed.
    bytes: usize,
    /// Above this, a body is compressed as it arrives.
    uncompressed_bytes: usize,
    /// Above this, a body that has arrived compressed stays so.
    inflated_bytes: usize,
    /// In memory, in either form.
    held_bytes: usize,
    advice: &'static str,
}

/// A body that is arriving.
pub struct Spool {
    bounds: Bounds,
    body: Body,
    encoder: Option<Box<GzEncoder<Vec<u8>>>>,
    received_bytes: usize,
}

/// A whole body.
#[derive(Debug, Default)]
pub struct Body {
    /// Its bytes.
    pub bytes: Vec<u8>,
    /// They are compressed.
    pub is_gzip: bool,
}

impl Bounds {
    /// For a request that is no write.
    pub const DEFAULT: Self = Self {
        bytes: BODY_BYTES_MAX,
        uncompressed_bytes: BODY_BYTES_MAX,
        inflated_bytes: BODY_BYTES_MAX,
        held_bytes: BODY_BYTES_MAX,
        advice: "",
    };

    /// For a write to a topic with this `max.message.bytes`, if one body may take `memory_bytes`.
    #[must_use]
    pub fn of_write(format: Format, message_bytes_max: usize, memory_bytes: usize) -> Self {
        let held_bytes = memory_bytes.max(BODY_BYTES_MAX);
        let whole_bytes = held_bytes.min(UNCOMPRESSED_BYTES_MAX);
        // Kafka's limit includes the offset and the length of a batch.
        let record_bytes =
            (message_bytes_max.saturating_sub(12)).clamp(BODY_BYTES_MAX, whole_bytes);
        let (bytes, uncompressed_bytes, inflated_bytes) = match format {
            Format::Ndjson | Format::Influx(_) => {
                (LINES_BYTES_MAX, BODY_BYTES_MAX, INFLATE_STEP_BYTES)
            }
            Format::Envelope(_) => (LINES_BYTES_MAX, whole_bytes, whole_bytes),
            Format::Divisible(_) => (LINES_BYTES_MAX, record_bytes, record_bytes),
            Format::Plain | Format::Record => (record_bytes, record_bytes, record_bytes),
        };
        Self {
            bytes,
            uncompressed_bytes,
            inflated_bytes,
            held_bytes: held_bytes.min(bytes),
            advice: match bytes > uncompressed_bytes {
                true => "; send fewer records at once",
                false => {
                    "; it is one record: see the topic's max.message.bytes, or send many as \
                     application/x-ndjson or to /write"
                }
            },
        }
    }

    /// The memory for a body of this length. That of a small one covers its batches too, and a
    /// very large one is expected to compress to half.
    ///
    /// # Errors
    /// 413.
    pub fn memory_for(&self, length: usize) -> Result<usize, Refusal> {
        match length <= self.bytes {
            true => Ok(length
                .min(self.held_bytes)
                .min(UNCOMPRESSED_BYTES_MAX.max(length >> 1))
                .max(2 * length.min(BODY_BYTES_MAX))),
            false => Err(self.too_large()),
        }
    }

    fn too_large(&self) -> Refusal {
        Refusal::new(
            413,
            format!("a body may have {} bytes{}", self.bytes, self.advice),
        )
    }

    const fn may_stay_compressed(&self) -> bool {
        self.bytes > self.uncompressed_bytes
    }
}

impl Spool {
    /// `announced` is its `Content-Length`, or 0.
    #[must_use]
    pub fn new(bounds: Bounds, is_gzip: bool, announced: usize) -> Self {
        let bytes = Vec::with_capacity(announced.min(BODY_BYTES_MAX));
        Self {
            bounds,
            body: Body { bytes, is_gzip },
            encoder: None,
            received_bytes: 0,
        }
    }

    /// Appends what has arrived, and returns the bytes that are held now.
    ///
    /// # Errors
    /// 413.
    pub fn push(&mut self, data: &[u8]) -> Result<usize, Refusal> {
        self.received_bytes += data.len();
        self.bounds.memory_for(self.received_bytes)?;
        let compresses = self.bounds.may_stay_compressed() && !self.body.is_gzip;
        let held_bytes = if compresses && self.received_bytes > self.bounds.uncompressed_bytes {
            let new = || Box::new(GzEncoder::new(Vec::new(), Compression::fast()));
            let encoder = self.encoder.get_or_insert_with(new);
            let earlier = std::mem::take(&mut self.body.bytes);
            (encoder
                .write_all(&earlier)
                .and_then(|()| encoder.write_all(data)))
            .map_err(invalid_gzip)?;
            encoder.get_ref().len()
        } else {
            self.body.bytes.extend_from_slice(data);
            self.body.bytes.len()
        };
        match held_bytes <= self.bounds.held_bytes {
            true => Ok(held_bytes),
            false => Err(Bounds {
                bytes: self.bounds.held_bytes,
                ..self.bounds
            }
            .too_large()
            .at("compressed")),
        }
    }

    /// The memory that it takes now, with that of the compressor.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        match &self.encoder {
            Some(encoder) => encoder.get_ref().len().max(2 * BODY_BYTES_MAX),
            None => self.body.bytes.len(),
        }
    }

    /// An estimate of the length after [`Self::finish`]. Gzip ends with its inflated length.
    #[must_use]
    pub fn expected_bytes(&self) -> usize {
        let trailer = self.body.bytes.last_chunk().filter(|_| self.body.is_gzip);
        let inflated = trailer.map_or(0, |one| u32::from_le_bytes(*one) as usize);
        let held = self.memory_bytes();
        inflated.min(self.bounds.inflated_bytes).max(held)
    }

    /// The body, inflated unless it has many records.
    ///
    /// # Errors
    /// 400 if it is not gzip, 413 if it grows above its bound.
    pub fn finish(self) -> Result<Body, Refusal> {
        if let Some(encoder) = self.encoder {
            return Ok(Body {
                bytes: encoder.finish().map_err(invalid_gzip)?,
                is_gzip: true,
            });
        }
        if !self.body.is_gzip {
            return Ok(self.body);
        }
        let bytes_max = self.bounds.inflated_bytes;
        let mut bytes = Vec::new();
        let read = MultiGzDecoder::new(&*self.body.bytes)
            .take(bytes_max as u64 + 1)
            .read_to_end(&mut bytes);
        match read.map_err(invalid_gzip)? <= bytes_max {
            true => Ok(Body {
                bytes,
                is_gzip: false,
            }),
            false if self.bounds.may_stay_compressed() => Ok(self.body),
            false => Err(self.bounds.too_large().at("after gzip")),
        }
    }
}

impl Body {
    /// Whether its batches need more than [`Bounds::memory_for`].
    #[must_use]
    pub fn is_large(&self) -> bool {
        self.is_gzip || self.bytes.len() > BODY_BYTES_MAX
    }
}

pub(crate) fn invalid_gzip(error: std::io::Error) -> Refusal {
    Refusal::malformed(format!("invalid gzip: {error}"))
}
