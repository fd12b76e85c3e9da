//! Target: the URL and the body of an HTTP write, in every format.
//!
//! Input             a byte for the format and gzip, more parameters up to a zero byte, the body.
//! Rules             a refusal is a client error with a short JSON body. What is accepted is read
//!                   back as valid JSON with as many records.

use http_api::Refusal;
use http_api::batches::{Batches, Context};
use http_api::parts::Parts;
use http_api::render::{Encoding, Renderer, Style};
use http_api::route::{self, Head, Route};
use http_api::spool::{Bounds, Spool};
use kafka_lite::record_batch::DecompressLimits;
use serde_json::Value;

/// Path, query, content type, and a valid body.
const FORMATS: [(&str, &str, &str, &str); 8] = [
    ("/topics/t", "key=a%20b", "", "21.5"),
    (
        "/topics/t",
        "partition=1",
        "application/x-ndjson",
        "{\"a\":[1,\"\\n\"]}\r\n\n2\n",
    ),
    (
        "/topics/t",
        "",
        "application/vnd.kafka.json.v2+json",
        r#"{"records":[{"key":"k","value":{"a":1e3}},{"value":null,"partition":2}]}"#,
    ),
    (
        "/topics/t/partitions/0",
        "",
        "application/vnd.kafka.binary.v2+json",
        r#"{"records":[{"key":"aw==","value":"AP8="}]}"#,
    ),
    (
        "/v3/clusters/c/topics/t/records",
        "",
        "application/json",
        r#"{"key":{"type":"STRING","data":"k"},"value":{"type":"BINARY","data":"AP8="},
            "headers":[{"name":"h","value":"eA=="}],"timestamp":"2026-05-01T14:30:00Z"}"#,
    ),
    (
        "/write",
        "db=t&precision=s",
        "",
        "# c\nm\\ 1,t=a\\,b f=1i,s=\"x\\\"\n\",b=t 17\nm f=-1.5e3",
    ),
    ("/topics/t", "", "application/json", LIST),
    ("/topics/t", "", "text/plain", LIST),
];

/// Longer than a batch, so that it is split.
const LIST: &str = r#"{"metrics": [
    {"name": "modbus", "tags": {"name": "press-1"}, "fields": {"bar": 2.4}, "timestamp": 17},
    {"name": "modbus", "tags": {"name": "press-2"}, "fields": {"bar": 2.5}, "timestamp": 18},
    {"name": "log", "tags": {}, "fields": {"text": "]},\n"}, "timestamp": 19}]}"#;

/// Small, so that short inputs have several parts.
const BATCH_BYTES_MAX: usize = 256;

const GZIP: u8 = 0x80;

/// One valid request of each format.
#[must_use]
pub fn corpus() -> Vec<Vec<u8>> {
    let formats = (0_u8..).zip(FORMATS);
    formats
        .map(|(mode, (.., body))| [&[mode, 0], body.as_bytes()].concat())
        .collect()
}

/// Panics if the input breaks a rule.
pub fn check(input: &[u8]) {
    match parse(input) {
        Ok(parts) => {
            for parsed in parts {
                let read: usize = parsed.batches.values().map(|batch| read_back(batch)).sum();
                assert_eq!(read, parsed.records.len());
                assert!(
                    parsed
                        .batches
                        .values()
                        .all(|batch| batch.len() <= BATCH_BYTES_MAX)
                );
            }
        }
        Err(refusal) => {
            assert!((400..500).contains(&refusal.status), "{refusal:?}");
            assert!(refusal.message.len() < 1000, "{refusal:?}");
            serde_json::from_str::<Value>(&refusal.to_json()).unwrap();
        }
    }
}

fn parse(input: &[u8]) -> Result<Vec<Batches>, Refusal> {
    let (mode, rest) = input.split_first().unwrap_or((&0, &[]));
    let (path, query, content_type, _) = FORMATS[usize::from(mode & !GZIP) % FORMATS.len()];
    let mut parts = rest.splitn(2, |byte| *byte == 0);
    let query = format!(
        "{query}{}",
        String::from_utf8_lossy(parts.next().unwrap_or_default())
    );
    let head = Head {
        method: "POST",
        path,
        query: &query,
        content_type: Some(content_type),
        ..Head::default()
    };
    let Route::Write(write) = route::parse(&head)? else {
        panic!("a POST is a write");
    };
    let context = Context {
        partition_count: 3,
        batch_bytes_max: BATCH_BYTES_MAX,
        connection_id: 0,
        user: "",
        now_ms: 1,
        clock_tag: kafka_lite::wall_clock::ClockTag(1),
    };
    let bytes = parts.next().unwrap_or_default();
    let mut spool = Spool::new(Bounds::of_write(write.format, 0, 0), mode & GZIP != 0, 0);
    spool.push(bytes)?;
    let body = spool.finish()?;
    let mut parts = Parts::new(&write, &body, context);
    std::iter::from_fn(|| (!parts.is_done()).then(|| parts.next_part())).collect()
}

fn read_back(batch: &[u8]) -> usize {
    let style = Style {
        encoding: Encoding::Json,
        is_stream: false,
    };
    let mut renderer = Renderer::new("t", 0, 0, style, usize::MAX);
    renderer
        .handle_batches(batch, &DecompressLimits::default())
        .unwrap();
    let records: Vec<serde::de::IgnoredAny> = serde_json::from_str(&renderer.finish()).unwrap();
    records.len()
}
