//! Responses and their bodies.

use std::convert::Infallible;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use futures_util::stream::{self, LocalBoxStream};
use http_api::Refusal;
use hyper::body::{Frame, SizeHint};
use hyper::header::{CONTENT_TYPE, HeaderValue, RETRY_AFTER, WWW_AUTHENTICATE};
use hyper::{Response, StatusCode};

use crate::transport::{Phase, Progress};
use crate::upload::Memory;

/// Bytes of a response with their memory, which is released when they are written.
#[derive(Default)]
pub(crate) struct Chunk {
    pub(crate) bytes: Bytes,
    pub(crate) _memory: Memory,
}

/// What a handler responds with.
pub(crate) enum Content {
    Whole(Chunk),
    Stream(LocalBoxStream<'static, Chunk>),
}

/// A [`Content`] in hyper's hands. Its end begins the last phase of the exchange.
pub(crate) struct Body {
    pub(crate) content: Content,
    pub(crate) progress: Rc<Progress>,
}

/// A JSON response; without a body it has no type.
pub(crate) fn json(status: u16, body: impl Into<Bytes>) -> Response<Bytes> {
    let mut response = Response::new(body.into());
    *response.status_mut() = StatusCode::from_u16(status).unwrap_or_default();
    if !response.body().is_empty() {
        let json = HeaderValue::from_static("application/json");
        response.headers_mut().insert(CONTENT_TYPE, json);
    }
    response
}

/// The response for an error.
pub(crate) fn error(refusal: &Refusal) -> Response<Bytes> {
    error_with_body(refusal, refusal.to_json())
}

pub(crate) fn error_with_body(refusal: &Refusal, body: String) -> Response<Bytes> {
    let mut response = json(refusal.status, body);
    let headers = response.headers_mut();
    if let Some(seconds) = refusal.retry_after_seconds {
        headers.insert(RETRY_AFTER, seconds.into());
    }
    if refusal.status == 401 {
        let challenge = HeaderValue::from_static("Basic realm=\"Sluice\", charset=\"UTF-8\"");
        headers.insert(WWW_AUTHENTICATE, challenge);
    }
    response
}

/// The bytes of an error that ends a connection without hyper.
pub(crate) fn encode_last(refusal: &Refusal) -> Vec<u8> {
    let status = StatusCode::from_u16(refusal.status).unwrap_or_default();
    let body = refusal.to_json();
    let head = "content-type: application/json\r\nconnection: close\r\ncontent-length";
    format!("HTTP/1.1 {status}\r\n{head}: {}\r\n\r\n{body}", body.len()).into_bytes()
}

impl Content {
    /// A body whose memory is reserved.
    pub(crate) fn reserved(bytes: Bytes, _memory: Memory) -> Self {
        Self::Whole(Chunk { bytes, _memory })
    }

    /// A body whose `pieces` are rendered as the client reads. It holds `memory` until it ends.
    pub(crate) fn chunked(
        start: Bytes,
        mut pieces: impl Iterator<Item = String> + 'static,
        memory: Memory,
    ) -> Self {
        const PIECES_PER_CHUNK: usize = 256;
        let rest = std::iter::from_fn(move || {
            let _held = &memory;
            let text: String = pieces.by_ref().take(PIECES_PER_CHUNK).collect();
            (!text.is_empty()).then(|| Bytes::from(text))
        });
        let chunks = std::iter::once(start).chain(rest).map(Chunk::from);
        Self::Stream(Box::pin(stream::iter(chunks)))
    }
}

impl From<Bytes> for Chunk {
    fn from(bytes: Bytes) -> Self {
        Self {
            bytes,
            _memory: Memory::default(),
        }
    }
}

impl From<Bytes> for Content {
    fn from(bytes: Bytes) -> Self {
        Self::Whole(bytes.into())
    }
}

impl Buf for Chunk {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
    }
}

impl hyper::body::Body for Body {
    type Data = Chunk;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Chunk>, Infallible>>> {
        let chunk = match &mut self.content {
            Content::Whole(chunk) => Some(std::mem::take(chunk)).filter(Chunk::has_remaining),
            Content::Stream(stream) => ready!(stream.as_mut().poll_next(context)),
        };
        Poll::Ready(chunk.map(|chunk| Ok(Frame::data(chunk))))
    }

    fn is_end_stream(&self) -> bool {
        matches!(&self.content, Content::Whole(chunk) if chunk.bytes.is_empty())
    }

    fn size_hint(&self) -> SizeHint {
        match &self.content {
            Content::Whole(chunk) => SizeHint::with_exact(chunk.bytes.len() as u64),
            Content::Stream(_) => SizeHint::default(),
        }
    }
}

impl Drop for Body {
    fn drop(&mut self) {
        self.progress.phase.set(Phase::Flushing);
    }
}
