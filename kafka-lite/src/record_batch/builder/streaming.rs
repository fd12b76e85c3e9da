//! Builds a batch that is compressed while it grows, so that its compressed size is known and its
//! uncompressed records are never in memory together.
//!
//! Invariant: the payload is one gzip member or one frame, since some clients read only the first.

use std::fmt;
use std::io::{self, Write};

use flate2::write::GzEncoder;
use zstd::zstd_safe::CParameter;

use super::{BatchBuilder, BatchOptions, BuildError, seal};
use crate::record_batch::compression::{Compression, compress, lz4_encoder, write_snappy_blocks};
use crate::record_batch::encoders::ZSTD_LEVEL;
use crate::record_batch::{RecordHeader, field};

/// Bytes of records that are compressed at once. A smaller batch needs no encoder of its own.
const CHUNK_BYTES: usize = 128 << 10;

/// With these, a zstd encoder takes about 1.3 MB.
const ZSTD_WINDOW_LOG: u32 = 18;
const ZSTD_HASH_LOG: u32 = 16;
const ZSTD_CHAIN_LOG: u32 = 15;

/// RFC 8878 §3.1.1.1: positions in a frame that has a window descriptor and no dictionary, and the
/// descriptor's flag for a content size of four bytes.
const ZSTD_DESCRIPTOR_POSITION: usize = 4;
const ZSTD_CONTENT_SIZE_POSITION: usize = 6;
const ZSTD_CONTENT_SIZE_FLAG: u8 = 0b1000_0000;

/// See the module.
pub struct StreamingBuilder {
    /// Has the header's fields, and the records that are not compressed yet.
    builder: BatchBuilder,
    encoder: Option<Box<Encoder>>,
    /// Bytes of records that the encoder has taken.
    encoded_bytes: usize,
}

impl StreamingBuilder {
    /// Starts an empty batch.
    #[must_use]
    pub fn new(options: BatchOptions) -> Self {
        Self {
            builder: BatchBuilder::new(options),
            encoder: None,
            encoded_bytes: 0,
        }
    }

    /// As [`BatchBuilder::append`].
    ///
    /// # Errors
    /// [`BuildError::TooLarge`], [`BuildError::Compress`].
    pub fn append(
        &mut self,
        timestamp: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[RecordHeader<'_>],
    ) -> Result<(), BuildError> {
        if self.pending_bytes() >= CHUNK_BYTES {
            self.compress_pending()?;
        }
        self.builder.append(timestamp, key, value, headers)
    }

    /// Bytes of records that are not compressed yet.
    #[must_use]
    pub fn pending_bytes(&self) -> usize {
        self.builder.records.len()
    }

    /// The size of the batch so far, if its pending records turn out to be incompressible.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        let written = self.encoder.as_deref().map(Encoder::output_bytes);
        written.unwrap_or(field::HEADER_BYTES) + self.pending_bytes()
    }

    /// Makes [`Self::size_bytes`] exact but for the codec's trailer. Each call ends a block of the
    /// codec, which costs about 100 bytes.
    ///
    /// # Errors
    /// [`BuildError::Compress`].
    pub fn compress_pending(&mut self) -> Result<(), BuildError> {
        let codec = self.builder.options.compression;
        let encoder = match &mut self.encoder {
            Some(encoder) => encoder,
            None => self.encoder.insert(Box::new(Encoder::new(codec)?)),
        };
        encoder.write(&self.builder.records)?;
        self.encoded_bytes += self.builder.records.len();
        self.builder.records.clear();
        Ok(())
    }

    /// Returns the bytes of the batch, without spare capacity.
    ///
    /// # Errors
    /// [`BuildError::TooLarge`], [`BuildError::Compress`].
    pub fn finish(self) -> Result<Vec<u8>, BuildError> {
        let mut batch = match self.encoder.filter(|_| self.encoded_bytes > 0) {
            None => self.builder.finish()?,
            Some(mut encoder) => {
                let pending = &self.builder.records;
                encoder.write(pending)?;
                let mut batch = encoder.finish(self.encoded_bytes + pending.len())?;
                self.builder.put_header(&mut batch.as_mut_slice());
                seal(&mut batch)?;
                batch
            }
        };
        batch.shrink_to_fit();
        Ok(batch)
    }
}

impl fmt::Debug for StreamingBuilder {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "a batch of {} bytes", self.size_bytes())
    }
}

/// Its output begins with space for the batch's header.
enum Encoder {
    None(Vec<u8>),
    Gzip(GzEncoder<Vec<u8>>),
    Snappy(Vec<u8>),
    Lz4(lz4_flex::frame::FrameEncoder<Vec<u8>>),
    Zstd(zstd::stream::write::Encoder<'static, Vec<u8>>),
}

impl Encoder {
    fn new(codec: Compression) -> io::Result<Self> {
        let mut output = vec![0; field::HEADER_BYTES];
        Ok(match codec {
            Compression::None => Self::None(output),
            Compression::Gzip => Self::Gzip(GzEncoder::new(output, flate2::Compression::default())),
            Compression::Snappy => {
                // Writes the xerial header.
                compress(codec, &[], &mut output)?;
                Self::Snappy(output)
            }
            Compression::Lz4 => Self::Lz4(lz4_encoder(output)),
            Compression::Zstd => {
                let mut encoder = zstd::stream::write::Encoder::new(output, ZSTD_LEVEL)?;
                encoder.set_parameter(CParameter::WindowLog(ZSTD_WINDOW_LOG))?;
                encoder.set_parameter(CParameter::HashLog(ZSTD_HASH_LOG))?;
                encoder.set_parameter(CParameter::ChainLog(ZSTD_CHAIN_LOG))?;
                Self::Zstd(encoder)
            }
        })
    }

    /// Compresses all of `input` into the output.
    fn write(&mut self, input: &[u8]) -> io::Result<()> {
        let writer: &mut dyn Write = match self {
            Self::Snappy(output) => return write_snappy_blocks(input, output),
            Self::None(output) => output,
            Self::Gzip(encoder) => encoder,
            Self::Lz4(encoder) => encoder,
            Self::Zstd(encoder) => encoder,
        };
        writer.write_all(input)?;
        writer.flush()
    }

    fn output_bytes(&self) -> usize {
        match self {
            Self::None(output) | Self::Snappy(output) => output.len(),
            Self::Gzip(encoder) => encoder.get_ref().len(),
            Self::Lz4(encoder) => encoder.get_ref().len(),
            Self::Zstd(encoder) => encoder.get_ref().len(),
        }
    }

    fn finish(self, input_bytes: usize) -> io::Result<Vec<u8>> {
        match self {
            Self::None(output) | Self::Snappy(output) => Ok(output),
            Self::Gzip(encoder) => encoder.finish(),
            Self::Lz4(encoder) => encoder.finish().map_err(io::Error::other),
            Self::Zstd(encoder) => with_content_size(encoder.finish()?, input_bytes),
        }
    }
}

/// Adds the content size to the zstd frame of a batch. Without it, kafka-python decompresses at
/// most 1 MiB.
fn with_content_size(mut batch: Vec<u8>, content_bytes: usize) -> io::Result<Vec<u8>> {
    let content_size = u32::try_from(content_bytes).map_err(io::Error::other)?;
    let Some(descriptor @ 0) = batch.get_mut(field::HEADER_BYTES + ZSTD_DESCRIPTOR_POSITION) else {
        return Err(io::Error::other("unexpected zstd frame header"));
    };
    *descriptor = ZSTD_CONTENT_SIZE_FLAG;
    let position = field::HEADER_BYTES + ZSTD_CONTENT_SIZE_POSITION;
    batch.splice(position..position, content_size.to_le_bytes());
    Ok(batch)
}

#[cfg(test)]
mod tests {
    use super::{BatchBuilder, BatchOptions, Compression, StreamingBuilder, field};
    use crate::record_batch::{BatchView, DecompressLimits, decompress};

    #[test]
    fn a_streamed_batch_has_the_records_of_a_plain_one_and_its_announced_size() {
        for compression in Compression::ALL {
            let mut plain = BatchBuilder::new(BatchOptions::default());
            let mut streamed = StreamingBuilder::new(BatchOptions {
                compression,
                ..BatchOptions::default()
            });
            for number in 0..12_000 {
                let text = format!("{{\"temperature\": {}}}", number * number);
                let value = Some(text.as_bytes());
                plain.append(number, None, value, &[]).unwrap();
                streamed.append(number, None, value, &[]).unwrap();
            }
            streamed.compress_pending().unwrap();
            let announced = streamed.size_bytes();
            let batch = streamed.finish().unwrap();
            assert!((announced..announced + 20).contains(&batch.len()));

            let view = BatchView::new(&batch).unwrap();
            view.check_crc().unwrap();
            assert_eq!(view.header().compression().unwrap(), compression);
            let mut records = Vec::new();
            let limits = DecompressLimits::default();
            decompress(compression, view.payload(), &limits, &mut records).unwrap();
            assert!(records == plain.finish().unwrap()[field::HEADER_BYTES..]);
            if compression == Compression::Zstd {
                let size = zstd::zstd_safe::get_frame_content_size(view.payload());
                assert_eq!(size.unwrap(), Some(records.len() as u64));
            }
        }
    }
}
