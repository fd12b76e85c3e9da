//! The two ways in which a draft holds the records of a lane.

use kafka_lite::record_batch::{
    BatchBuilder, BatchOptions, BuildError, Compression, RecordHeader, StreamingBuilder,
};

/// A batch is full when less than one in so many of its bytes are free.
const FREE_SHARE_MIN: usize = 32;

/// See the module.
#[derive(Debug)]
pub(super) enum Builder {
    /// Compresses while the batch grows, with an encoder of up to 1.3 MB. A draft has one of these.
    Streaming(StreamingBuilder),
    /// Compresses at the end, with the thread's encoder.
    Buffered(BatchBuilder),
}

fn options(compression: Compression) -> BatchOptions {
    BatchOptions {
        compression,
        ..BatchOptions::default()
    }
}

impl Builder {
    pub(super) fn streaming(compression: Compression) -> Self {
        Self::Streaming(StreamingBuilder::new(options(compression)))
    }

    pub(super) fn buffered(compression: Compression) -> Self {
        Self::Buffered(BatchBuilder::new(options(compression)))
    }

    pub(super) const fn is_buffered(&self) -> bool {
        matches!(self, Self::Buffered(_))
    }

    /// The size of the batch so far, if what is not compressed yet is incompressible.
    pub(super) fn size_bytes(&self) -> usize {
        match self {
            Self::Streaming(builder) => builder.size_bytes(),
            Self::Buffered(builder) => builder.uncompressed_bytes(),
        }
    }

    /// Whether the batch stays within `bytes_max` with a further record of this size.
    pub(super) fn has_space(&mut self, size: usize, bytes_max: usize) -> Result<bool, BuildError> {
        if let Self::Streaming(builder) = self
            && builder.size_bytes() + size > bytes_max
            && builder.pending_bytes() * FREE_SHARE_MIN > bytes_max
        {
            builder.compress_pending()?;
        }
        Ok(self.size_bytes() + size <= bytes_max)
    }

    pub(super) fn append(
        &mut self,
        timestamp: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[RecordHeader<'_>],
    ) -> Result<(), BuildError> {
        match self {
            Self::Streaming(builder) => builder.append(timestamp, key, value, headers),
            Self::Buffered(builder) => builder.append(timestamp, key, value, headers),
        }
    }

    /// Returns the batch without spare capacity, and frees the records.
    pub(super) fn finish(&mut self) -> Result<Vec<u8>, BuildError> {
        let mut batch = match std::mem::replace(self, Self::buffered(Compression::None)) {
            Self::Streaming(builder) => builder.finish()?,
            Self::Buffered(builder) => builder.finish()?,
        };
        batch.shrink_to_fit();
        Ok(batch)
    }
}
