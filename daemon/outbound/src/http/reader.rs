//! Reads one HTTP response from a stream (RFC 9112).

use std::io::{BufRead, BufReader, Read};

use super::{HttpError, Response};
use crate::limits::{HTTP_HEADERS_MAX, RESPONSE_HEAD_BYTES_MAX};

/// The status line and the headers of a response.
pub(super) struct Head {
    pub(super) status: u16,
    pub(super) reason: String,
    is_chunked: bool,
    content_length: Option<usize>,
    pub(super) date: Option<String>,
    pub(super) content_range: Option<String>,
    pub(super) bucket_region: Option<String>,
    local_socket: Option<String>,
    /// The server takes no further request on this connection (RFC 9112, section 9.3).
    pub(super) is_last: bool,
}

impl Head {
    /// Whether the body ends before the connection does.
    pub(super) fn is_delimited(&self) -> bool {
        self.is_chunked || self.length().is_some()
    }

    fn length(&self) -> Option<usize> {
        self.content_length
            .or_else(|| (self.status == 204).then_some(0))
    }

    /// `None` if more bytes must come.
    pub(super) fn parse(bytes: &[u8]) -> Result<Option<Self>, httparse::Error> {
        let mut headers = [httparse::EMPTY_HEADER; HTTP_HEADERS_MAX];
        let mut response = httparse::Response::new(&mut headers);
        if response.parse(bytes)?.is_partial() {
            return Ok(None);
        }
        let header = |name: &str| {
            let mut all = response.headers.iter();
            let found = all.find(|one| one.name.eq_ignore_ascii_case(name))?;
            std::str::from_utf8(found.value).ok()
        };
        let has_option = |option: &str| {
            let mut options = header("connection").unwrap_or_default().split(',');
            options.any(|one| one.trim().eq_ignore_ascii_case(option))
        };
        let is_http_1_0 = response.version == Some(0);
        Ok(Some(Self {
            is_last: has_option("close") || is_http_1_0 && !has_option("keep-alive"),
            status: response.code.unwrap_or(0),
            reason: response.reason.unwrap_or_default().to_owned(),
            date: header("date").map(str::to_owned),
            content_range: header("content-range").map(str::to_owned),
            bucket_region: header("x-amz-bucket-region").map(str::to_owned),
            local_socket: header("sluice-local-socket").map(str::to_owned),
            is_chunked: header("transfer-encoding").is_some(),
            content_length: header("content-length").and_then(|text| text.trim().parse().ok()),
        }))
    }
}

impl Response {
    /// Reads the only response of a connection: at most `bytes_max`, headers included.
    ///
    /// # Errors
    /// [`HttpError`].
    pub fn read(stream: impl Read, bytes_max: u64) -> Result<Self, HttpError> {
        let mut reader = BufReader::new(stream).take(bytes_max.saturating_add(1));
        let body_bytes_max = usize::try_from(bytes_max).unwrap_or(usize::MAX);
        let response = match read_final_head(&mut reader) {
            // This is how a listener of another protocol rejects a request.
            Err(HttpError::Incomplete) => Err(HttpError::NotHttp(Vec::new())),
            Err(error) => Err(error),
            Ok(head) => read_body(&mut reader, &head, body_bytes_max).map(|body| Self {
                status: head.status,
                reason: head.reason,
                local_socket: head.local_socket,
                body,
            }),
        };
        match reader.limit() {
            0 => Err(HttpError::TooLarge(bytes_max)),
            _ => response,
        }
    }
}

/// Appends one line; all lines in `text` together are limited.
fn read_line(reader: &mut impl BufRead, text: &mut Vec<u8>) -> Result<(), HttpError> {
    let left = RESPONSE_HEAD_BYTES_MAX.saturating_sub(text.len());
    match reader.take(left as u64).read_until(b'\n', text)? {
        0 if left == 0 => Err(HttpError::TooLarge(RESPONSE_HEAD_BYTES_MAX as u64)),
        0 => Err(HttpError::Incomplete),
        _ => Ok(()),
    }
}

pub(super) fn read_head(reader: &mut impl BufRead) -> Result<Head, HttpError> {
    let mut text = Vec::new();
    // The parser skips any number of empty lines before the status line.
    for _ in 0..2 * HTTP_HEADERS_MAX {
        read_line(reader, &mut text)?;
        match Head::parse(&text) {
            Ok(Some(head)) => return Ok(head),
            Ok(None) => {}
            Err(_) => break,
        }
    }
    Err(HttpError::NotHttp(text))
}

/// Skips any `100 Continue`.
pub(super) fn read_final_head(reader: &mut impl BufRead) -> Result<Head, HttpError> {
    loop {
        let head = read_head(reader)?;
        if head.status != 100 {
            return Ok(head);
        }
    }
}

/// A body that ends with the connection is read only up to `bytes_max`.
pub(super) fn read_body(
    reader: &mut impl BufRead,
    head: &Head,
    bytes_max: usize,
) -> Result<Vec<u8>, HttpError> {
    let mut body = Vec::new();
    match (head.is_chunked, head.length()) {
        (true, _) => read_chunks(reader, &mut body, bytes_max)?,
        (false, Some(length)) => read_part(reader, &mut body, length, bytes_max)?,
        (false, None) => {
            reader.take(bytes_max as u64).read_to_end(&mut body)?;
            // Without a length, a cut body looks like a whole one.
            if head.status == 206 && head.content_range.is_none() {
                return Err(HttpError::Incomplete);
            }
        }
    }
    Ok(body)
}

fn read_part(
    reader: &mut impl BufRead,
    body: &mut Vec<u8>,
    length: usize,
    bytes_max: usize,
) -> Result<(), HttpError> {
    if length > bytes_max.saturating_sub(body.len()) {
        return Err(HttpError::TooLarge(bytes_max as u64));
    }
    body.reserve(length);
    match reader.take(length as u64).read_to_end(body)? == length {
        true => Ok(()),
        false => Err(HttpError::Incomplete),
    }
}

fn read_chunks(
    reader: &mut impl BufRead,
    body: &mut Vec<u8>,
    bytes_max: usize,
) -> Result<(), HttpError> {
    loop {
        let mut line = Vec::new();
        read_line(reader, &mut line)?;
        let Ok(httparse::Status::Complete((_, size))) = httparse::parse_chunk_size(&line) else {
            return Err(HttpError::Incomplete);
        };
        read_part(
            reader,
            body,
            usize::try_from(size).unwrap_or(usize::MAX),
            bytes_max,
        )?;
        // The end of the chunk, or the trailers and the empty line after the last one.
        read_line(reader, &mut line)?;
        if size == 0 {
            while !line.ends_with(b"\r\n\r\n") {
                read_line(reader, &mut line)?;
            }
            return Ok(());
        }
        if !line.ends_with(b"\r\n\r\n") {
            return Err(HttpError::Incomplete);
        }
    }
}
