//! Standard input as Windows saves text: a byte order mark is dropped, and UTF-16 becomes UTF-8.
//!
//! Records may be binary, so input counts as UTF-16 only if it has the mark and begins as text.

use std::io::{self, BufRead, BufReader, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};

/// The most that is converted at a time.
const DECODED_BYTES_MAX: usize = 8 << 10;

/// The input without a mark and in UTF-8, and a notice if there is something to say about it.
pub(in crate::command) fn as_utf8<'a>(
    mut source: impl BufRead + 'a,
) -> io::Result<(Box<dyn BufRead + 'a>, Option<&'static str>)> {
    let start = source.fill_buf()?;
    match Encoding::for_bom(start) {
        Some((encoding, mark_bytes)) if encoding == UTF_8 => source.consume(mark_bytes),
        Some((encoding, _)) if is_text(&encoding.decode(start).0) => {
            let reader = Utf16Reader {
                source,
                decoder: Some(encoding.new_decoder()),
                decoded: io::Cursor::default(),
            };
            let notice =
                "the input is UTF-16 and is sent as UTF-8; --raw sends its bytes unchanged";
            return Ok((Box::new(BufReader::new(reader)), Some(notice)));
        }
        Some(_) | None => {}
    }
    Ok((Box::new(source), None))
}

fn is_text(start: &str) -> bool {
    let is_control = |byte: u8| byte < b' ' && !b"\t\n\r".contains(&byte);
    start.bytes().any(|byte| byte.is_ascii()) && !start.bytes().any(is_control)
}

/// Converts UTF-16 to UTF-8 piece by piece. Invalid input is an error, and is never replaced.
struct Utf16Reader<R> {
    source: R,
    /// `None` after the end of the input.
    decoder: Option<Decoder>,
    decoded: io::Cursor<String>,
}

impl<R: BufRead> Read for Utf16Reader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.decoded.fill_buf()?.is_empty()
            && let Some(decoder) = &mut self.decoder
        {
            let piece = self.source.fill_buf()?;
            let is_last = piece.is_empty();
            let mut text = String::with_capacity(DECODED_BYTES_MAX);
            let (result, read_bytes) =
                decoder.decode_to_string_without_replacement(piece, &mut text, is_last);
            if matches!(result, DecoderResult::Malformed(..)) {
                let reason = "the input is not valid UTF-16";
                return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
            }
            self.source.consume(read_bytes);
            self.decoded = io::Cursor::new(text);
            if is_last {
                self.decoder = None;
            }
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
        assert_eq!(converted(b"a\0b\0\n\0", 64), (b"a\0b\0\n\0".into(), false));
    }

    #[test]
    fn invalid_utf16_is_an_error() {
        for bytes in [&b"\xff\xfea\0\0\xd8b\0"[..], b"\xff\xfea\0b"] {
            let (mut reader, _) = as_utf8(bytes).unwrap();
            reader.read_to_end(&mut Vec::new()).unwrap_err();
        }
    }
}
