//! The records of the formats that use JSON.

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use kafka_lite::record_batch::RecordHeader;

use crate::Refusal;
use crate::batches::{Collector, Context, Echo, NewRecord};
use crate::json::{self, Json};
use crate::limits::RECORD_HEADERS_MAX;
use crate::query::number;
use crate::refusal::quoted;
use crate::render::Encoding;
use crate::window::Window;

/// Whether a body with this `Content-Encoding` has to be inflated.
///
/// # Errors
/// 415 for another coding than gzip.
pub fn is_gzip(content_encoding: Option<&str>) -> Result<bool, Refusal> {
    let coding = content_encoding.unwrap_or_default().to_ascii_lowercase();
    match coding.as_str() {
        "" | "identity" => Ok(false),
        "gzip" | "x-gzip" => Ok(true),
        _ => {
            let message = format!("Content-Encoding must be gzip, not {}", quoted(&coding));
            Err(Refusal::new(415, message))
        }
    }
}

/// The body as text, without the byte order mark that Windows tools write.
pub(crate) fn text(body: &[u8]) -> Result<&str, Refusal> {
    let text = str::from_utf8(body).map_err(|error| {
        let before = body.iter().take(error.valid_up_to());
        let line = before.filter(|byte| **byte == b'\n').count() + 1;
        Refusal::malformed(format!("line {line}: invalid UTF-8"))
    })?;
    Ok(text.strip_prefix('\u{feff}').unwrap_or(text))
}

fn check_line(line: &str) -> Result<(), Refusal> {
    json::check(line).map_err(|error| {
        Refusal::malformed(format!(
            "invalid JSON: {} at column {}",
            error.cause, error.column
        ))
    })
}

/// The length of the first line with its break, and its value unless it is blank.
pub(crate) fn next_json_line(text: &[u8]) -> (usize, Result<Option<&[u8]>, Refusal>) {
    let whole = text
        .split_inclusive(|byte| *byte == b'\n')
        .next()
        .unwrap_or(text);
    let line = match str::from_utf8(whole).map(|line| line.lines().next().unwrap_or(line)) {
        Err(_) => Err(Refusal::malformed("invalid UTF-8")),
        Ok(line) if line.trim_ascii().is_empty() => Ok(None),
        Ok(line) => check_line(line).map(|()| Some(line.as_bytes())),
    };
    (whole.len(), line)
}

/// Moves to the first element of `{"records": []}`.
pub(crate) fn begin_envelope(window: &mut Window<'_>) -> Result<(), Refusal> {
    let no_records = || Refusal::malformed("the body has no records");
    window.skip_byte_order_mark()?;
    if !window.accept(b'{')? {
        return Err(Refusal::malformed("the body must be an object"));
    }
    if window.accept(b'}')? || !find_records(window)? {
        return Err(no_records());
    }
    if !window.accept(b'[')? {
        return Err(Refusal::malformed("records must be an array"));
    }
    match window.accept(b']')? {
        true => Err(no_records()),
        false => Ok(()),
    }
}

/// Checks what follows the array of an envelope.
pub(crate) fn end_envelope(window: &mut Window<'_>) -> Result<(), Refusal> {
    if window.has_next(b'}')? && find_records(window)? {
        return Err(Refusal::malformed(
            "the body repeats the member \"records\"",
        ));
    }
    window.require_end()
}

/// Skips members that are null, up to the value of `records`. False at the end of the object.
fn find_records(window: &mut Window<'_>) -> Result<bool, Refusal> {
    loop {
        let name = window.name()?;
        if window.peek()? != Some(b'n') {
            return match name == "records" {
                true => Ok(true),
                false => Err(Refusal::malformed(format!(
                    "the body has the unsupported member {}; it takes: records",
                    quoted(&name)
                ))),
            };
        }
        let length = window.value()?.0.len();
        window.advance(length);
        if !window.has_next(b'}')? {
            return Ok(false);
        }
    }
}

/// Adds `{"key": K, "value": V, "partition": N}`; false if the part is full.
pub(crate) fn envelope_record(
    record: Json<'_>,
    encoding: Encoding,
    collector: &mut Collector<'_>,
) -> Result<bool, Refusal> {
    let [key, value, partition] = record.members("it", ["key", "value", "partition"])?;
    let key = key.map(|key| decode(key, encoding, "key")).transpose()?;
    let value = value
        .map(|one| decode(one, encoding, "value"))
        .transpose()?;
    collector.add(&NewRecord {
        key: key.as_deref(),
        value: value.as_deref(),
        partition: partition
            .map(|one| number("partition", one.0))
            .transpose()?,
        ..NewRecord::default()
    })
}

fn decode<'a>(data: Json<'a>, encoding: Encoding, what: &str) -> Result<Cow<'a, [u8]>, Refusal> {
    match encoding {
        Encoding::Json => Ok(data.0.as_bytes().into()),
        Encoding::Binary => (BASE64.decode(data.text(what)?).map(Cow::Owned))
            .map_err(|error| Refusal::malformed(format!("{what} is not base64: {error}"))),
    }
}

/// The key or the value of a v3 record, with the name of its type.
type Typed<'a> = Option<(&'static str, Cow<'a, [u8]>)>;

/// `{"partition_id": N, "headers": [], "key": {}, "value": {}, "timestamp": T}`
pub(crate) fn record(
    body: Json<'_>,
    context: Context<'_>,
    collector: &mut Collector<'_>,
) -> Result<Echo, Refusal> {
    let names = ["partition_id", "headers", "key", "value", "timestamp"];
    let [partition, headers, key, value, time] = body.members("the body", names)?;
    let (key, value) = (typed(key, "key")?, typed(value, "value")?);
    let owned = headers.map(record_headers).transpose()?.unwrap_or_default();
    let headers = owned.iter().map(|(name, value)| RecordHeader {
        key: name.as_bytes(),
        value: value.as_deref(),
    });
    let timestamp_ms = time.map(timestamp).transpose()?;
    collector.add(&NewRecord {
        key: key.as_ref().map(|(_, bytes)| &**bytes),
        value: value.as_ref().map(|(_, bytes)| &**bytes),
        headers: &headers.collect::<Vec<_>>(),
        partition: (partition.map(|one| number("partition_id", one.0))).transpose()?,
        timestamp_ms,
    })?;
    let size = |typed: Typed<'_>| typed.map(|(name, bytes)| (name, bytes.len()));
    Ok(Echo {
        timestamp_ms: timestamp_ms.unwrap_or(context.now_ms),
        key: size(key),
        value: size(value),
    })
}

/// `{"type": "JSON", "data": D}`
fn typed<'a>(object: Option<Json<'a>>, what: &str) -> Result<Typed<'a>, Refusal> {
    let Some(object) = object else {
        return Ok(None);
    };
    let [name, data] = object.members(what, ["type", "data"])?;
    let Some(data) = data else { return Ok(None) };
    let name = name.map(|name| name.text("type")).transpose()?;
    Ok(Some(match name.as_deref() {
        None | Some("JSON") => ("JSON", decode(data, Encoding::Json, what)?),
        Some("BINARY") => ("BINARY", decode(data, Encoding::Binary, what)?),
        Some("STRING") => ("STRING", data.text(what)?.into_bytes().into()),
        Some(other) => {
            return Err(Refusal::malformed(format!(
                "the type of the {what} must be JSON, STRING or BINARY, not {}",
                quoted(other)
            )));
        }
    }))
}

/// The name and the value of a record header.
type Header<'a> = (String, Option<Cow<'a, [u8]>>);

/// `[{"name": N, "value": BASE64}]`
fn record_headers(array: Json<'_>) -> Result<Vec<Header<'_>>, Refusal> {
    let mut headers = Vec::new();
    for header in array.elements("headers")? {
        if headers.len() >= RECORD_HEADERS_MAX {
            let message = format!("a record may have {RECORD_HEADERS_MAX} headers");
            return Err(Refusal::new(413, message));
        }
        let [name, value] = header.members("a header", ["name", "value"])?;
        let name = name.unwrap_or(Json("null")).text("a header's name")?;
        let value = value.map(|value| decode(value, Encoding::Binary, "a header's value"));
        headers.push((name, value.transpose()?));
    }
    Ok(headers)
}

fn timestamp(time: Json<'_>) -> Result<i64, Refusal> {
    let parsed = time.text("timestamp")?.parse().ok();
    let time_ms = parsed.map(jiff::Timestamp::as_millisecond);
    time_ms.filter(|time_ms| *time_ms >= 0).ok_or_else(|| {
        Refusal::malformed("timestamp must be like 2026-05-01T14:30:00Z, and not before 1970")
    })
}
