//! S3's HTTP interface: signed requests, and what responses mean.
//!
//! Requests are signed in the URL, so a [`Signed`] must never be logged. The body is protected by
//! `Content-MD5`, the one digest that all tested stores check.
//!
//! Source            Amazon S3 API Reference: Signature Version 4, ListObjectsV2, Error responses.

mod credentials;
mod errors;
mod listing;
mod xml;

use std::ops::Range;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;
use md5::{Digest, Md5};
use rusty_s3::{Bucket, S3Action, UrlStyle};

pub use self::credentials::Credentials;
use self::errors::Document;
use crate::limits::{CLOCK_SKEW_MAX_MS, DOCUMENT_BYTES_MAX, LISTING_KEYS_MAX, SIGNATURE_VALIDITY};
use crate::store::{Request, Response, TierError};

/// A bucket at an endpoint, addressed in path style.
#[derive(Debug)]
pub struct Endpoint(Bucket);

/// A request that is ready to be sent.
pub struct Signed {
    /// Such as `GET`.
    pub method: &'static str,
    /// The path and the query, with the signature.
    pub target: String,
    /// The `Host` header.
    pub host: String,
    /// Another header.
    pub header: Option<(&'static str, String)>,
    /// May be empty.
    pub body: Bytes,
    /// The largest body that the response may have.
    pub response_bytes_max: usize,
}

/// A complete HTTP response.
#[derive(Default)]
pub struct Reply {
    /// Such as 206.
    pub status: u16,
    /// The `Content-Range` header.
    pub content_range: Option<String>,
    /// The `x-amz-bucket-region` header.
    pub bucket_region: Option<String>,
    /// May be empty.
    pub body: Vec<u8>,
}

/// What a successful response means.
#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The request is complete.
    Done(Response),
    /// A listing has found no key yet. It is to be sent again with this continuation token.
    Continue(String),
}

impl Endpoint {
    /// `url` is `http://HOST:PORT` or `https://HOST:PORT`.
    ///
    /// # Errors
    /// Why that is no endpoint.
    pub fn new(url: &str, bucket: &str, region: &str) -> Result<Self, String> {
        let url = url.parse().map_err(|error| format!("{error}"))?;
        let bucket = Bucket::new(url, UrlStyle::Path, bucket.to_owned(), region.to_owned());
        bucket.map(Self).map_err(|error| error.to_string())
    }

    /// Signs a request at `now_ms`, ms since 1970. `token` is from [`Outcome::Continue`].
    pub fn sign(
        &self,
        request: &Request,
        token: Option<&str>,
        credentials: &Credentials,
        now_ms: i64,
    ) -> Signed {
        let time = Timestamp::from_millisecond(now_ms.max(0)).unwrap_or(Timestamp::UNIX_EPOCH);
        let (bucket, credentials) = (&self.0, Some(&credentials.0));
        let (mut body, mut response_bytes_max) = (Bytes::new(), DOCUMENT_BYTES_MAX);
        let (method, url, header) = match request {
            Request::Put(key, bytes) => {
                let digest = BASE64.encode(Md5::digest(bytes));
                let mut put = bucket.put_object(credentials, key);
                put.headers_mut().insert("content-md5", digest.clone());
                body = bytes.clone();
                let url = put.sign_with_time(SIGNATURE_VALIDITY, &time);
                ("PUT", url, Some(("Content-MD5", digest)))
            }
            Request::Get(key, range) => {
                let size = usize::try_from(range.end - range.start).unwrap_or(usize::MAX);
                response_bytes_max = response_bytes_max.max(size);
                let header = ("Range", format!("bytes={}-{}", range.start, range.end - 1));
                let get = bucket.get_object(credentials, key);
                (
                    "GET",
                    get.sign_with_time(SIGNATURE_VALIDITY, &time),
                    Some(header),
                )
            }
            Request::List {
                prefix,
                after,
                keys_max,
            } => {
                let mut list = bucket.list_objects_v2(credentials);
                list.with_prefix(prefix.as_str());
                list.with_max_keys(token.map_or(*keys_max, |_| LISTING_KEYS_MAX));
                if let Some(token) = token {
                    list.with_continuation_token(token);
                } else if let Some(after) = after {
                    list.with_start_after(after.as_str());
                }
                ("GET", list.sign_with_time(SIGNATURE_VALIDITY, &time), None)
            }
            Request::Delete(key) => {
                let delete = bucket.delete_object(credentials, key);
                (
                    "DELETE",
                    delete.sign_with_time(SIGNATURE_VALIDITY, &time),
                    None,
                )
            }
        };
        let port = url
            .port()
            .map(|port| format!(":{port}"))
            .unwrap_or_default();
        Signed {
            method,
            target: format!("{}?{}", url.path(), url.query().unwrap_or_default()),
            host: format!("{}{port}", url.host_str().unwrap_or_default()),
            header,
            body,
            response_bytes_max,
        }
    }
}

/// The store's time, ms since 1970, if a refusal may be due to a request signed at `signed_ms`.
/// It is for signatures only.
pub fn corrected_time(status: u16, date: Option<&str>, signed_ms: i64) -> Option<i64> {
    let time_ms = DateTimeParser::new()
        .parse_timestamp(date?)
        .ok()?
        .as_millisecond();
    let is_skewed = time_ms.abs_diff(signed_ms) > CLOCK_SKEW_MAX_MS;
    (matches!(status, 400 | 401 | 403) && is_skewed).then_some(time_ms)
}

/// What the response to `request` means, which was signed for `region`.
///
/// # Errors
/// Those of [`crate::Store::send`].
pub fn interpret(request: &Request, reply: Reply, region: &str) -> Result<Outcome, TierError> {
    match (request, reply.status) {
        (Request::Get(key, range), 200 | 206) => {
            return Ok(Outcome::Done(Response {
                body: requested_range(key, range, reply)?,
                ..Response::default()
            }));
        }
        (Request::Get(key, _), 416) => return Err(too_short(key)),
        _ => {}
    }
    let error = Document::parse(&reply.body);
    match (request, reply.status, error.code.as_str()) {
        (
            Request::List {
                prefix,
                after,
                keys_max,
            },
            200,
            "",
        ) => listing::interpret(prefix, after.as_deref(), *keys_max, &reply.body),
        (Request::Put(..) | Request::Delete(_), 200 | 204, "") if !is_web_page(&reply.body) => {
            Ok(Outcome::Done(Response::default()))
        }
        (Request::Delete(_), 404, "NoSuchKey") => Ok(Outcome::Done(Response::default())),
        _ => Err(error.classify(request, &reply, region)),
    }
}

/// A captive portal or a store's console responds to anything with 200.
fn is_web_page(body: &[u8]) -> bool {
    body.windows(5)
        .any(|part| part.eq_ignore_ascii_case(b"<html"))
}

/// `Content-Range` says what the body is, whether the status is 200 or 206.
fn requested_range(key: &str, wanted: &Range<u64>, reply: Reply) -> Result<Bytes, TierError> {
    let other = || TierError::Unavailable("it sent another range than was asked for".to_owned());
    let length = reply.body.len() as u64;
    let (sent, size) = match (&reply.content_range, reply.status) {
        (Some(header), _) => content_range(header).ok_or_else(other)?,
        (None, 206) if wanted.start + length > wanted.end => return Err(other()),
        (None, 206) => (
            wanted.start..wanted.start + length,
            Some(wanted.start + length),
        ),
        // The range covers the whole object.
        (None, _) if *wanted == (0..length) => (0..length, Some(length)),
        (None, _) => return Err(TierError::Refused("it ignores the Range header".to_owned())),
    };
    if size.is_some_and(|size| size < wanted.end) {
        return Err(too_short(key));
    }
    let index = |position: u64| usize::try_from(position.checked_sub(sent.start)?).ok();
    let is_whole = index(sent.end) == Some(reply.body.len()) && wanted.end <= sent.end;
    let indexes = index(wanted.start).zip(index(wanted.end));
    let (start, end) = indexes.filter(|_| is_whole).ok_or_else(other)?;
    Ok(Bytes::from(reply.body).slice(start..end))
}

/// The range and the object's size in `bytes FIRST-LAST/SIZE` (RFC 9110, section 14.4).
fn content_range(header: &str) -> Option<(Range<u64>, Option<u64>)> {
    let (range, size) = header.trim().rsplit([' ', '=']).next()?.split_once('/')?;
    let (first, last) = range.split_once('-')?;
    let end = last.parse::<u64>().ok()?.checked_add(1)?;
    Some((
        first.parse().ok()?..end,
        size.parse().ok().filter(|size| *size >= end),
    ))
}

fn too_short(key: &str) -> TierError {
    let (key, reason) = (
        key.to_owned(),
        "it is shorter than it was written".to_owned(),
    );
    TierError::Corrupt { key, reason }
}

#[cfg(test)]
mod tests;
