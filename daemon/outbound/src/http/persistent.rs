//! Several requests on one blocking connection.

use std::io::{self, BufRead, BufReader, Read, Write};

use super::reader::{Head, read_body, read_final_head, read_head};
use super::{HttpError, Request, Response};

/// A response, with what matters of its headers.
#[derive(Debug)]
pub struct Exchange {
    /// Its status and body.
    pub response: Response,
    /// Its `Date`.
    pub date: Option<String>,
    /// Its `Content-Range`.
    pub content_range: Option<String>,
    /// Its `x-amz-bucket-region`.
    pub bucket_region: Option<String>,
    /// Whether the connection can take another request.
    pub is_reusable: bool,
}

/// With this header, the server can refuse a request before its body is sent.
pub(crate) const EXPECT: (&str, &str) = ("Expect", "100-continue");

impl Request<'_> {
    /// Returns the head of the final response, and whether the whole body was sent.
    fn send_body(
        &self,
        reader: &mut BufReader<impl Read + Write>,
    ) -> Result<(Head, bool), HttpError> {
        let is_timeout = |error: &io::Error| error.kind() == io::ErrorKind::WouldBlock;
        // A server that ignores the header waits for the body.
        if self.headers.contains(&EXPECT) && !reader.fill_buf().is_err_and(|one| is_timeout(&one)) {
            let head = read_head(reader)?;
            if head.status >= 300 {
                return Ok((head, false));
            } else if head.status != 100 {
                return Err(HttpError::Incomplete);
            }
        }
        // A server that refuses may respond and close before it has read the body.
        let sent = reader.get_mut().write_all(self.body);
        if sent.as_ref().is_err_and(is_timeout) {
            return Err(io::Error::from(io::ErrorKind::TimedOut).into());
        }
        Ok((read_final_head(reader)?, sent.is_ok()))
    }

    /// As [`Request::send`], but leaves the connection open. `bytes_max` limits the body.
    ///
    /// # Errors
    /// [`HttpError`]; the connection cannot be used again.
    pub fn exchange(
        &self,
        mut stream: impl Read + Write,
        bytes_max: usize,
    ) -> Result<Exchange, HttpError> {
        stream.write_all(self.head("keep-alive").as_bytes())?;
        let mut reader = BufReader::new(stream);
        let (head, is_sent) = self.send_body(&mut reader)?;
        let body = read_body(&mut reader, &head, bytes_max)?;
        let is_delimited = head.is_delimited() && reader.buffer().is_empty();
        Ok(Exchange {
            response: Response {
                local_socket: None,
                status: head.status,
                reason: head.reason,
                body,
            },
            date: head.date,
            content_range: head.content_range,
            bucket_region: head.bucket_region,
            is_reusable: is_delimited && !head.is_last && is_sent && head.status < 300,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::io::{self, Read, Write};

    use super::{Exchange, HttpError, Request};

    struct Canned<'a>(&'a [u8]);

    impl Read for Canned<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.0.read(buffer)
        }
    }

    impl Write for Canned<'_> {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn exchange(response: &[u8], bytes_max: usize) -> Result<Exchange, HttpError> {
        let request = Request {
            method: "GET",
            path: "/",
            host: "store",
            headers: &[],
            body: &[],
        };
        request.exchange(Canned(response), bytes_max)
    }

    #[test]
    fn a_connection_that_the_server_ends_is_not_reused() {
        for (head, is_reusable) in [
            ("HTTP/1.1 200 OK", true),
            ("HTTP/1.1 200 OK\r\nConnection: close", false),
            ("HTTP/1.1 200 OK\r\nconnection: TE, Close", false),
            ("HTTP/1.0 200 OK", false),
            ("HTTP/1.0 200 OK\r\nConnection: Keep-Alive", true),
        ] {
            let response = format!("{head}\r\nContent-Length: 0\r\n\r\n");
            let found = exchange(response.as_bytes(), 0).unwrap();
            assert_eq!(found.is_reusable, is_reusable, "{head}");
        }
    }

    #[test]
    fn a_response_that_is_cut_anywhere_or_too_large_is_an_error() {
        for rest in [
            "Content-Length: 3\r\n\r\nabc",
            "Transfer-Encoding: chunked\r\n\r\n1\r\na\r\n2\r\nbc\r\n0\r\nTrailer: 1\r\n\r\n",
        ] {
            let whole = format!("HTTP/1.1 206 Partial\r\nDate: today\r\n{rest}").into_bytes();
            let found = exchange(&whole, 3).unwrap();
            assert_eq!(
                (&*found.response.body, found.is_reusable),
                (&b"abc"[..], true)
            );
            assert_eq!(found.date.as_deref(), Some("today"));
            assert!(matches!(exchange(&whole, 2), Err(HttpError::TooLarge(2))));
            for length in 0..whole.len() {
                exchange(&whole[..length], 3).unwrap_err();
            }
        }
    }
}
