//! Standard input as Windows saves text: a byte order mark is dropped, and UTF-16 becomes UTF-8.
//!
//! Records may be binary, so input counts as UTF-16 only if it has the mark and begins as text.

use std::io::{self, BufRead, BufReader, Read};

use config::text_file::Utf16;

const UTF8_MARK: &[u8] = b"\xef\xbb\xbf";

/// The input without a mark and in UTF-8, and a notice if there is something to say about it.
pub(in crate::command) fn as_utf8<'a>(
    mut source: impl BufRead + 'a,
) -> io::Result<(Box<dyn BufRead + 'a>, Option<&'static str>)> {
    let start = source.fill_buf()?;
    if start.starts_with(UTF8_MARK) {
        source.consume(UTF8_MARK.len());
        return Ok((Box::new(source), None));
    }
    let is_text = |order: &Utf16| {
        let is_control = |unit: u16| unit < 0x20 && ![0x09, 0x0a, 0x0d].contains(&unit);
        order.units(start).any(|unit| unit < 0x80) && !order.units(start).any(is_control)
    };
    if let Some(order) = Utf16::of_mark(start).filter(is_text) {
        source.consume(2);
        let reader = Utf16Reader {
            source,
            order,
            undecoded: Vec::new(),
            decoded: io::Cursor::default(),
        };
        let notice = "the input is UTF-16 and is sent as UTF-8; --raw sends its bytes unchanged";
        return Ok((Box::new(BufReader::new(reader)), Some(notice)));
    }
    let is_unmarked = start.len() >= 4 && Utf16::guess(start).filter(is_text).is_some();
    let notice = (is_unmarked || start.starts_with(b"\xff\xfe\0\0")).then_some(
        "the input looks like UTF-16 or UTF-32 and is sent unchanged; convert it with iconv -t UTF-8",
    );
    Ok((Box::new(source), notice))
}

/// Converts UTF-16 to UTF-8 piece by piece.
struct Utf16Reader<R> {
    source: R,
    order: Utf16,
    /// The start of a character whose rest has not been read yet.
    undecoded: Vec<u8>,
    decoded: io::Cursor<String>,
}

impl<R: BufRead> Read for Utf16Reader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let invalid =
            || io::Error::new(io::ErrorKind::InvalidData, "the input is not valid UTF-16");
        while self.decoded.fill_buf()?.is_empty() {
            let piece = self.source.fill_buf()?;
            let length = piece.len();
            if length == 0 {
                return if self.undecoded.is_empty() {
                    Ok(0)
                } else {
                    Err(invalid())
                };
            }
            self.undecoded.extend_from_slice(piece);
            self.source.consume(length);
            let mut units: Vec<u16> = self.order.units(&self.undecoded).collect();
            units.pop_if(|unit| (0xd800..0xdc00).contains(unit));
            self.undecoded.drain(..units.len() * 2);
            self.decoded = io::Cursor::new(String::from_utf16(&units).map_err(|_| invalid())?);
        }
        self.decoded.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufReader, Read};

    use super::as_utf8;

    fn converted(bytes: &[u8], piece: usize) -> (Vec<u8>, bool) {
        let (mut reader, notice) = as_utf8(BufReader::with_capacity(piece, bytes)).unwrap();
        let mut all = Vec::new();
        reader.read_to_end(&mut all).unwrap();
        (all, notice.is_some())
    }

    #[test]
    fn utf16_is_converted_wherever_the_pieces_end() {
        let text = "a🔥ö🔥\r\n";
        let marked = format!("\u{feff}{text}");
        for to_bytes in [u16::to_le_bytes, u16::to_be_bytes] {
            let bytes: Vec<u8> = marked.encode_utf16().flat_map(to_bytes).collect();
            for piece in 4..12 {
                assert_eq!(converted(&bytes, piece), (text.into(), true), "{piece}");
            }
        }
        assert_eq!(converted(marked.as_bytes(), 64), (text.into(), false));
    }

    #[test]
    fn binary_input_is_not_changed() {
        let binary = b"\xff\xfe\x01\x00\x02\x00";
        assert_eq!(converted(binary, 64), (binary.into(), false));
        assert_eq!(converted(b"a\0b\0\n\0", 64), (b"a\0b\0\n\0".into(), true));
    }
}
