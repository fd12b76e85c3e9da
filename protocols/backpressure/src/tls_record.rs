//! Follows the boundaries of TLS records in the bytes of a socket, which `rustls` does not show.
//!
//! Source: RFC 8446 §5.1.

/// The content type, the version and the length.
const HEADER_BYTES: u8 = 5;

/// The position in a stream of records. It validates nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct RecordCursor {
    /// Those of the current record that have arrived.
    header_bytes: u8,
    body_bytes: u16,
    missing_body_bytes: u16,
}

impl RecordCursor {
    /// Takes the next bytes of the stream.
    pub fn advance(&mut self, mut bytes: &[u8]) {
        while let Some((&first, rest)) = bytes.split_first() {
            if self.header_bytes < HEADER_BYTES {
                // The length is in the last two bytes, which shift the others out.
                self.body_bytes = (self.body_bytes << 8) | u16::from(first);
                self.missing_body_bytes = self.body_bytes;
                self.header_bytes += 1;
                bytes = rest;
            } else {
                let arrived_bytes = u16::try_from(bytes.len()).unwrap_or(u16::MAX);
                let count = arrived_bytes.min(self.missing_body_bytes);
                self.missing_body_bytes -= count;
                bytes = bytes.split_at(count.into()).1;
            }
            if self.missing_bytes() == 0 {
                *self = Self::default();
            }
        }
    }

    /// Whether no record is incomplete.
    #[must_use]
    pub const fn is_at_boundary(&self) -> bool {
        self.header_bytes == 0
    }

    /// The length of the incomplete record; 0 until its header has arrived.
    #[must_use]
    pub fn record_bytes(&self) -> usize {
        usize::from(self.body_bytes) * usize::from(self.header_bytes == HEADER_BYTES)
    }

    /// The bytes that certainly belong to the current record, or at a boundary to the next one.
    #[must_use]
    pub fn missing_bytes(&self) -> usize {
        match HEADER_BYTES - self.header_bytes {
            0 => self.missing_body_bytes.into(),
            count => count.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::RecordCursor;

    #[test]
    fn boundaries_are_found_however_the_stream_is_cut() {
        let (mut stream, mut ends) = (Vec::new(), Vec::new());
        for length in [300_u16, 0, 1, 16_401, 17] {
            stream.extend([23, 3, 3]);
            stream.extend(length.to_be_bytes());
            stream.resize(stream.len() + usize::from(length), 0xff);
            ends.push(stream.len());
        }
        for step in [1, 2, 7, 305, 1024, 70_000] {
            let (mut cursor, mut position) = (RecordCursor::default(), 0);
            for piece in stream.chunks(step) {
                let end = *ends.iter().find(|end| **end > position).unwrap();
                assert!(position + cursor.missing_bytes() <= end);
                if cursor.record_bytes() > 0 {
                    assert_eq!(position + cursor.missing_bytes(), end);
                }
                cursor.advance(piece);
                position += piece.len();
                assert_eq!(cursor.is_at_boundary(), ends.contains(&position));
            }
        }
    }
}
