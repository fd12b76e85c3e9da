//! What a request asks for, from its method, URL and headers.

use kafka_lite::catalog::check_topic_name;
use serde::{Deserialize, Serialize};

use crate::Refusal;
use crate::idempotency::IdempotencyKey;
use crate::limits::{READ_BYTES_DEFAULT, READ_BYTES_MAX, READ_TIMEOUT_MS_MAX};
use crate::query::{Query, decode_segment, number};
use crate::refusal::quoted;
use crate::render::{Encoding, Style};

const ROUTES: &str = "no such route; there are POST /topics/TOPIC, \
    GET /topics/TOPIC/partitions/N/records, POST /v3/clusters/ID/topics/TOPIC/records, \
    POST /write and POST /api/v2/write";

/// The units of InfluxDB's timestamps, in the spellings of its versions 1 and 2.
const PRECISIONS: [&str; 8] = ["ns", "us", "ms", "s", "n", "u", "m", "h"];

/// The parts of a request's head that matter. An absent header is `None`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Head<'a> {
    /// In upper case.
    pub method: &'a str,
    /// Not decoded.
    pub path: &'a str,
    /// Not decoded, without the `?`.
    pub query: &'a str,
    /// `Content-Type`
    pub content_type: Option<&'a str>,
    /// `Accept`
    pub accept: Option<&'a str>,
    /// `Idempotency-Key`
    pub idempotency_key: Option<&'a str>,
    /// `Last-Event-ID`
    pub last_event_id: Option<&'a str>,
}

/// A valid request.
#[derive(Debug, PartialEq, Eq)]
pub enum Route {
    /// Store the body.
    Write(Write),
    /// Return records.
    Read(Read),
    /// InfluxDB's `/query`.
    Query,
}

/// How a body holds its records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// The body is one value.
    Plain,
    /// The body is one value, or several if it is a list that is too large for one.
    Divisible(Syntax),
    /// Each line is a JSON value.
    Ndjson,
    /// The REST Proxy's v2 envelope.
    Envelope(Encoding),
    /// The REST Proxy's v3 record.
    Record,
    /// InfluxDB's line protocol, with the unit of its timestamps if the client names one.
    Influx(Option<&'static str>),
}

/// What the `Content-Type` says about a body that may be a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Syntax {
    /// `application/json`
    Json,
    /// `text/plain`, which Telegraf also sends with JSON.
    Text,
}

/// A request to store records.
#[derive(Debug, PartialEq, Eq)]
pub struct Write {
    /// A valid name.
    pub topic: String,
    /// The format of the body.
    pub format: Format,
    /// The key of all records.
    pub key: Option<Vec<u8>>,
    /// The headers of all records.
    pub headers: Vec<(String, Vec<u8>)>,
    /// The partition of all records.
    pub partition: Option<i32>,
    /// What makes a retry safe.
    pub idempotency_key: Option<IdempotencyKey>,
}

/// Where a read begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Start {
    /// At the oldest record.
    Earliest,
    /// After the newest one.
    Latest,
    /// At this offset.
    Offset(i64),
}

/// A request for the records of a partition.
#[derive(Debug, PartialEq, Eq)]
pub struct Read {
    /// A valid name.
    pub topic: String,
    /// The partition.
    pub partition: i32,
    /// The first record.
    pub start: Start,
    /// How long to wait while there is no record.
    pub timeout_ms: u64,
    /// The size of the response, which its first record may exceed.
    pub bytes_max: usize,
    /// The form of the response.
    pub style: Style,
}

/// Finds the route of a request.
///
/// # Errors
/// 400, 404, 405, 406 or 415.
pub fn parse(head: &Head<'_>) -> Result<Route, Refusal> {
    let mut query = Query::parse(head.query)?;
    query.remove_credentials();
    let segments: Vec<&str> = head.path.split('/').filter(|one| !one.is_empty()).collect();
    let (topic, format, partition) = match *segments.as_slice() {
        ["topics", topic] => (decode_segment(topic)?, format_of(head)?, None),
        ["topics", topic, "partitions", partition] => {
            let partition = number("the partition", partition)?;
            (decode_segment(topic)?, format_of(head)?, Some(partition))
        }
        ["v3", "clusters", _, "topics", topic, "records"] => {
            (decode_segment(topic)?, Format::Record, None)
        }
        ["write"] => (database(&query, "db")?, influx(&query)?, None),
        ["api", "v2", "write"] => (database(&query, "bucket")?, influx(&query)?, None),
        ["topics", topic, "partitions", partition, "records"] => {
            require_method(head, "GET")?;
            return read(head, &query, topic, partition).map(Route::Read);
        }
        ["query"] => return Ok(Route::Query),
        // `influx_api::health` has responded to GET and HEAD.
        ["ping" | "health" | "ready"] => {
            return Err(Refusal::new(405, "this route takes only GET"));
        }
        _ => return Err(Refusal::new(404, ROUTES)),
    };
    require_method(head, "POST")?;
    let headers = match format {
        Format::Plain | Format::Divisible(_) | Format::Ndjson => query.take_foreign()?,
        Format::Influx(Some(unit)) => vec![("precision".to_owned(), unit.into())],
        Format::Influx(None) | Format::Envelope(_) | Format::Record => Vec::new(),
    };
    let (key, asked) = parameters(&query, format, partition.is_some())?;
    Ok(Route::Write(Write {
        topic: checked(topic)?,
        format,
        key,
        headers,
        partition: partition.or(asked),
        idempotency_key: head.idempotency_key.map(str::parse).transpose()?,
    }))
}

/// The key and the partition that the query of a write names.
fn parameters(
    query: &Query<'_>,
    format: Format,
    has_partition: bool,
) -> Result<(Option<Vec<u8>>, Option<i32>), Refusal> {
    query.allow_only(match (format, has_partition) {
        // InfluxDB's clients also send `org`, `rp` and `consistency`.
        (Format::Influx(_), _) => return Ok((None, None)),
        (Format::Plain | Format::Divisible(_) | Format::Ndjson, false) => &["key", "partition"],
        (Format::Plain | Format::Divisible(_) | Format::Ndjson, true) => &["key"],
        (Format::Envelope(_) | Format::Record, false) => &["partition"],
        (Format::Envelope(_) | Format::Record, true) => &[],
    })?;
    let key = query.bytes("key").map(<[u8]>::to_vec);
    Ok((key, query.number("partition")?))
}

fn require_method(head: &Head<'_>, method: &str) -> Result<(), Refusal> {
    match head.method == method {
        true => Ok(()),
        false => Err(Refusal::new(405, format!("this route takes only {method}"))),
    }
}

/// The topic of an InfluxDB write. A bucket may be `DATABASE/RETENTION_POLICY`.
fn database(query: &Query<'_>, name: &str) -> Result<String, Refusal> {
    let missing = || Refusal::malformed(format!("parameter {name} is missing; it names the topic"));
    let text = query.text(name)?.ok_or_else(missing)?;
    Ok(text.split('/').next().unwrap_or(text).to_owned())
}

fn checked(topic: String) -> Result<String, Refusal> {
    match check_topic_name(&topic) {
        Ok(()) => Ok(topic),
        Err(_) => Err(Refusal::malformed(format!(
            "invalid topic name {}: it needs 1 to 249 letters, digits, '.', '_' or '-'",
            quoted(&topic)
        ))),
    }
}

fn influx(query: &Query<'_>) -> Result<Format, Refusal> {
    let Some(unit) = query.text("precision")?.filter(|unit| !unit.is_empty()) else {
        return Ok(Format::Influx(None));
    };
    match PRECISIONS.into_iter().find(|known| *known == unit) {
        Some(known) => Ok(Format::Influx(Some(known))),
        None => Err(Refusal::malformed(format!(
            "precision must be ns, us, ms or s, not {}",
            quoted(unit)
        ))),
    }
}

/// A media type without its parameters, in lower case.
fn media_type(text: &str) -> String {
    let name = text.split(';').next().unwrap_or_default();
    name.trim().to_ascii_lowercase()
}

/// The encoding that one of the REST Proxy's media types names; `Err` for those with a schema.
fn encoding_of(media_type: &str) -> Option<Result<Encoding, String>> {
    Some(match media_type.strip_prefix("application/vnd.kafka.")? {
        "json.v2+json" => Ok(Encoding::Json),
        "binary.v2+json" | "v2+json" => Ok(Encoding::Binary),
        _ => Err(format!(
            "{} is not supported; use application/vnd.kafka.json.v2+json or \
             application/vnd.kafka.binary.v2+json",
            quoted(media_type)
        )),
    })
}

fn format_of(head: &Head<'_>) -> Result<Format, Refusal> {
    let name = media_type(head.content_type.unwrap_or_default());
    if let Some(encoding) = encoding_of(&name) {
        return (encoding.map(Format::Envelope)).map_err(|message| Refusal::new(415, message));
    }
    Ok(match name.as_str() {
        "application/x-ndjson" | "application/ndjson" | "application/jsonl" => Format::Ndjson,
        "application/json" => Format::Divisible(Syntax::Json),
        "text/plain" => Format::Divisible(Syntax::Text),
        _ => Format::Plain,
    })
}

fn style_of(head: &Head<'_>, query: &Query<'_>) -> Result<Style, Refusal> {
    let accepted = head.accept.unwrap_or_default().split(',').map(media_type);
    let accepted: Vec<String> = accepted.collect();
    let named = accepted.iter().find_map(|name| encoding_of(name));
    let encoding = match query.text("format")? {
        Some("json") => Encoding::Json,
        Some("binary") => Encoding::Binary,
        Some(other) => {
            let message = format!("format must be json or binary, not {}", quoted(other));
            return Err(Refusal::malformed(message));
        }
        None => (named.unwrap_or(Ok(Encoding::Json))).map_err(|cause| Refusal::new(406, cause))?,
    };
    Ok(Style {
        encoding,
        is_stream: accepted.iter().any(|name| name == "text/event-stream"),
    })
}

fn read(head: &Head<'_>, query: &Query<'_>, topic: &str, index: &str) -> Result<Read, Refusal> {
    query.allow_only(&["offset", "timeout", "max_bytes", "format"])?;
    let style = style_of(head, query)?;
    let resumed = head.last_event_id.filter(|id| !id.is_empty());
    let start = match (resumed, query.text("offset")?) {
        // A stream that began on an empty partition has sent this id.
        (Some("-1"), _) => Start::Offset(0),
        (Some(id), _) => Start::Offset(number::<i64>("Last-Event-ID", id)?.saturating_add(1)),
        (None, None) if style.is_stream => Start::Latest,
        (None, None | Some("earliest")) => Start::Earliest,
        (None, Some("latest")) => Start::Latest,
        (None, Some(offset)) => Start::Offset(number("offset", offset)?),
    };
    let bytes_max = query.number("max_bytes")?.unwrap_or(READ_BYTES_DEFAULT);
    Ok(Read {
        topic: checked(decode_segment(topic)?)?,
        partition: number("the partition", index)?,
        start,
        timeout_ms: (query.number("timeout")?.unwrap_or(0)).min(READ_TIMEOUT_MS_MAX),
        bytes_max: match style.is_stream {
            true => READ_BYTES_DEFAULT,
            false => bytes_max.clamp(1, READ_BYTES_MAX),
        },
        style,
    })
}
