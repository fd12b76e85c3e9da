//! Requests from their head and body to batches, and batches back to text.

use std::io::Write as _;

use kafka_lite::error_code::ErrorCode;
use kafka_lite::partitioner::partition_of;
use kafka_lite::producer::{ProducerTable, ProducerTableOptions, Watermark};
use kafka_lite::record_batch::{BatchHeader, DecompressLimits};
use serde_json::{Value, json};

use crate::batches::{Batches, Context};
use crate::idempotency::{Admission, Comparison, IdempotencyKey, admit};
use crate::limits::{BODY_BYTES_MAX, ENVELOPE_RECORDS_MAX, RECORDS_MAX};
use crate::outcome::{Outcome, Outcomes, Summary};
use crate::parts::Parts;
use crate::render::{Encoding, Renderer, Style};
use crate::route::{self, Head, Route, Start, Write};
use crate::spool::{Bounds, Spool};
use crate::{Refusal, credentials};

const NDJSON: &str = "application/x-ndjson; charset=utf-8";
const V2: &str = "application/vnd.kafka.json.v2+json";
const V2_BINARY: &str = "application/vnd.kafka.binary.v2+json";
const V3: &str = "/v3/clusters/c/topics/t/records";
const LIMITS: DecompressLimits = DecompressLimits {
    output_bytes_max: 1 << 20,
};
const CONTEXT: Context<'_> = Context {
    partition_count: 4,
    batch_bytes_max: 4 << 20,
    connection_id: 0,
    user: "ada",
    now_ms: 7,
    clock_tag: kafka_lite::wall_clock::ClockTag(1),
};

fn head<'a>(method: &'a str, url: &'a str) -> Head<'a> {
    let (path, query) = url.split_once('?').unwrap_or((url, ""));
    Head {
        method,
        path,
        query,
        ..Head::default()
    }
}

fn write_of(head: &Head<'_>) -> Write {
    let Ok(Route::Write(write)) = route::parse(head) else {
        panic!("not a write");
    };
    write
}

/// All parts, and the error of a partial write.
fn parts(
    write: &Write,
    bytes: &[u8],
    context: Context<'_>,
) -> Result<(Vec<Batches>, Option<Refusal>), Refusal> {
    let mut spool = Spool::new(Bounds::of_write(write.format, 0, usize::MAX), false, 0);
    for chunk in bytes.chunks(5000) {
        spool.push(chunk)?;
    }
    let body = spool.finish()?;
    let (mut parts, mut all) = (Parts::new(write, &body, context), Vec::new());
    while !parts.is_done() {
        all.push(parts.next_part()?);
    }
    Ok((all, parts.partial_write()))
}

fn parse(head: &Head<'_>, bytes: &[u8]) -> Result<Batches, Refusal> {
    route::parse(head)?;
    let (mut all, partial_write) = parts(&write_of(head), bytes, CONTEXT)?;
    assert_eq!(all.len(), 1);
    partial_write.map_or_else(|| Ok(all.remove(0)), Err)
}

fn post(url: &str, content_type: &str, bytes: impl AsRef<[u8]>) -> Result<Batches, Refusal> {
    let content_type = Some(content_type);
    parse(
        &Head {
            content_type,
            ..head("POST", url)
        },
        bytes.as_ref(),
    )
}

fn render(batch: &[u8], offset: i64, is_stream: bool, bytes_max: usize) -> (String, i64) {
    let encoding = Encoding::Json;
    let mut renderer = Renderer::new(
        "t",
        0,
        offset,
        Style {
            encoding,
            is_stream,
        },
        bytes_max,
    );
    renderer.handle_batches(batch, &LIMITS).unwrap();
    let next_offset = renderer.next_offset();
    (renderer.finish(), next_offset)
}

/// The records in the order of the body.
fn records(batches: &Batches) -> Vec<Value> {
    let record = |(partition, index): &(i32, i32)| {
        let (text, _) = render(&batches.batches[partition], i64::from(*index), false, 1);
        serde_json::from_str::<Value>(&text).unwrap()[0].clone()
    };
    batches.records.iter().map(record).collect()
}

#[test]
fn a_plain_body_is_one_record_with_the_bytes_of_its_key() {
    let batches = post("/topics/t?key=a+b%ff", "text/plain", "21.5 C").unwrap();
    assert_eq!(batches.records, [(partition_of(b"a b\xff", 4), 0)]);
    let expected = json!({
        "topic": "t", "partition": 0, "offset": 0, "timestamp": 7,
        "key": "YSBi/w==", "key_encoding": "base64", "value": "21.5 C", "value_encoding": "text",
    });
    assert_eq!(records(&batches), [expected]);
}

#[test]
fn a_failed_measurement_is_stored_and_responses_stay_strict_json() {
    let value = r#"{"t":NaN,"a":[-Infinity,nan],"h":40}"#;
    let v2 = format!(r#"{{"records":[{{"value":{value}}},{{"value":7}}]}}"#);
    for (content_type, text) in [
        (NDJSON, format!("{value}\n7\n")),
        ("application/vnd.kafka.json.v2+json", v2),
    ] {
        let stored = records(&post("/topics/t", content_type, &text).unwrap());
        assert_eq!(
            [&stored[0]["value"], &stored[1]["value"]],
            [&json!(value), &json!(7)]
        );
    }
    for text in ["nanny", "12-34", "[1 2]", "{}{}"] {
        assert!(post("/topics/t", NDJSON, text).is_err(), "{text}");
    }
    let list = format!("[{}]", [value; 100].join(","));
    assert!(pieces("application/json", &list).unwrap().len() > 1);
}

#[test]
fn json_values_keep_their_spelling() {
    let value = r#"{"b": 1.10, "a": [123456789012345678901234567890, "]}"]}"#;
    let v2 = format!(r#" {{"records" : [ {{"value":{value},"partition":2}} ]}} "#);
    let v3 = format!(r#"{{"partition_id":2,"value":{{"data":{value},"type":"JSON"}}}}"#);
    for batches in [
        post("/topics/t", V2, v2),
        post(V3, "application/json", v3),
        post(
            "/topics/t/partitions/2",
            NDJSON,
            format!("\u{feff}\r\n{value}\r\n"),
        ),
    ] {
        let batches = batches.unwrap();
        assert_eq!(batches.records, [(2, 0)]);
        assert!(batches.batches[&2].ends_with(format!("{value}\0").as_bytes()));
    }
}

#[test]
fn a_v3_record_has_headers_a_timestamp_and_may_be_a_tombstone() {
    let text = r#"{"key":{"type":"STRING","data":"k\u00e9"},"value":null,
        "headers":[{"name":"h","value":"AAE="},{"name":"n"}],"timestamp":"1970-01-01T01:00:01+01:00"}"#;
    let record = &records(&post(V3, "", text).unwrap())[0];
    assert_eq!(
        (&record["key"], &record["value"]),
        (&json!("ké"), &Value::Null)
    );
    assert_eq!(record["timestamp"], 1000);
    let headers = json!([
        {"name": "h", "value": "AAE=", "value_encoding": "base64"}, {"name": "n", "value": null},
    ]);
    assert_eq!(record["headers"], headers);
}

#[test]
fn influx_lines_are_stored_verbatim_under_their_series() {
    let lines = [
        ("cpu", "cpu v=1"),
        (
            r"my\ m,t\=1=a\,b\ c",
            r"my\ m,t\=1=a\,b\ c f\ 1=-1.5e3,g=2i,h=3u,i=T -12",
        ),
        (
            "log,é=ü",
            "log,é=ü text=\"a \\\" b,\nc\\\\\",n=1 1700000000",
        ),
    ];
    let text = format!("# note\n{}\r\n\n{}\n{}", lines[0].1, lines[1].1, lines[2].1);
    let stored = records(&post("/api/v2/write?org=o&bucket=t&precision=s", "", text).unwrap());
    assert_eq!(stored.len(), 3);
    for (record, (series, line)) in stored.iter().zip(lines) {
        assert_eq!(
            (&record["key"], &record["value"]),
            (&json!(series), &json!(line))
        );
        assert_eq!(record["headers"][0]["value"], "s");
    }
    assert!(post("/write?db=t", "", "\n").unwrap().batches.is_empty());
}

#[test]
#[expect(clippy::too_many_lines, reason = "a table of cases")]
fn a_bad_request_gets_its_status_and_the_place_of_the_fault() {
    let many = "1\n".repeat(3 * RECORDS_MAX) + "{";
    let long_key = format!("/topics/t?key={}", "k".repeat(4000));
    let deep = "[".repeat(500_000);
    for (url, content_type, text, status, cause) in [
        (
            "/topics/t",
            NDJSON,
            "1\n\n{\"a\":}\n",
            400,
            "line 3: invalid JSON: unexpected `}` at column 6",
        ),
        ("/topics/t", NDJSON, "\n", 400, "no records"),
        ("/topics/t", NDJSON, &deep, 400, "line 1"),
        ("/topics/t", NDJSON, &many, 400, "line 30001"),
        (&long_key, NDJSON, &many, 413, "with their keys"),
        (
            "/topics/t?partiton=1",
            "",
            "",
            400,
            "unknown parameter \"partiton\"",
        ),
        ("/topics/t?key=a&key=b", "", "", 400, "repeated"),
        ("/topics/t?key=%f", "", "", 400, "percent"),
        ("/topics/t?partition=-1", "", "", 400, "whole number"),
        ("/topics/t?partition=4", "", "", 404, "0 to 3"),
        ("/topics/a%22b", "", "", 400, "invalid topic name"),
        ("/topics", "", "", 404, "no such route"),
        ("/topics/t/partitions/0/records", "", "", 405, "GET"),
        (
            "/topics/t",
            "application/vnd.kafka.avro.v2+json",
            "",
            415,
            "not supported",
        ),
        (
            "/topics/t",
            V2,
            "{\"records\":[{},\n{\"valu\":1}]}",
            400,
            "record 2: it has the unsupported",
        ),
        ("/topics/t", V2, "{\"records\":[\n{]}", 400, "line 2"),
        ("/topics/t?key=k", V2, "", 400, "unknown parameter"),
        (
            "/topics/t/partitions/1",
            V2,
            r#"{"records":[{"partition":2}]}"#,
            400,
            "the URL names 1",
        ),
        (
            "/topics/t",
            V2_BINARY,
            r#"{"records":[{"key":"!"}]}"#,
            400,
            "key is not base64",
        ),
        (
            V3,
            "",
            r#"{"value":{"type":"AVRO","data":1}}"#,
            400,
            "JSON, STRING or BINARY",
        ),
        (V3, "", "{}\n{}", 400, "trailing"),
        ("/write", "", "", 400, "db is missing"),
        ("/write?db=t&precision=d", "", "", 400, "precision"),
        (
            "/write?db=t",
            "",
            "a v=\"x\ny\"\nb\n",
            400,
            "line 3: expected a field",
        ),
        ("/write?db=t", "", "a,t v=1", 400, "a tag"),
        ("/write?db=t", "", "a v=NaN", 400, "must be a number"),
        ("/write?db=t", "", "a v=\"x", 400, "closing quote"),
        ("/write?db=t", "", "a v=1 12 13", 400, "timestamp"),
    ] {
        let refusal = post(url, content_type, text).unwrap_err();
        assert!(
            refusal.status == status && refusal.message.contains(cause),
            "{cause}: {refusal:?}"
        );
    }
}

#[test]
fn gzip_is_bounded_by_its_output() {
    let compress = |length| {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(&vec![0; length]).unwrap();
        encoder.finish().unwrap()
    };
    let status = |bytes: &[u8]| {
        let mut spool = Spool::new(Bounds::DEFAULT, true, 0);
        spool.push(bytes).unwrap();
        spool
            .finish()
            .map(|body| body.bytes.len())
            .map_err(|one| one.status)
    };
    assert_eq!(status(&compress(BODY_BYTES_MAX)), Ok(BODY_BYTES_MAX));
    assert_eq!(status(&compress(BODY_BYTES_MAX + 1)), Err(413));
    assert_eq!(status(&[compress(2), compress(3)].concat()), Ok(5));
    assert_eq!(status(&compress(9)[..15]), Err(400));
}

#[test]
fn a_counter_survives_the_producer_fields_of_its_batch() {
    for counter in [0, 1, (1 << 31) - 1, 1 << 31, Watermark::OFFSET_MAX] {
        let text = format!("boiler:{counter}");
        let head = Head {
            content_type: Some(NDJSON),
            idempotency_key: Some(&text),
            ..head("POST", "/topics/t")
        };
        let batches = parse(&head, b"1\n2\n3").unwrap();
        let header = BatchHeader::decode(&batches.batches[&partition_of(b"boiler", 4)]).unwrap();
        let mut table = ProducerTable::new(ProducerTableOptions::default());
        table.record(&header, 10, None, 0);
        let stored = table.watermark(header.producer_id);
        assert_eq!(table.devices().count(), 1);
        assert_eq!(admit(counter, stored, 12), Admission::Pending);
        assert_eq!(admit(counter, stored, 13), Admission::Duplicate);
        assert_eq!(admit(counter - 1, stored, 13), Admission::Stale(counter));
        assert_eq!(admit(counter + 1, stored, 0), Admission::Append);
    }
}

#[test]
fn a_key_without_a_counter_is_a_device_of_its_own() {
    let key = |text: &str| {
        text.parse::<IdempotencyKey>()
            .map(|key| (key.device, key.counter))
    };
    assert_eq!(key("\"a:b:7\""), Ok(("a:b".to_owned(), 7)));
    for other in ["4f1c-9a", "a:", "a:-1", "a:1700000000000000000"] {
        assert_eq!(key(other), Ok((other.to_owned(), 1)));
    }
    assert!(key("").is_err() && key(&"k".repeat(256)).is_err());
    let id = |user, text: &str| text.parse::<IdempotencyKey>().unwrap().producer_id(user);
    assert_ne!(id("ab", "c:1"), id("a", "bc:1"));
    assert_eq!(id("ada", "boiler:9"), 4_480_375_393_887_683_380);
}

#[test]
fn only_a_request_that_stored_nothing_gets_503() {
    let text = r#"{"records":[{"partition":0},{"partition":1}]}"#;
    let write = write_of(&head("POST", "/topics/t"));
    let refused = |code: ErrorCode| Outcome::Refused(code.code(), String::new());
    let (busy, unknown) = (
        refused(ErrorCode::NotEnoughReplicas),
        Outcome::Unknown(String::new()),
    );
    for (first, second, status) in [
        (Outcome::Stored(0), Outcome::Duplicate(3), None),
        (busy.clone(), busy.clone(), Some(503)),
        (Outcome::Stored(0), busy.clone(), Some(504)),
        (unknown, busy, Some(504)),
        (
            Outcome::Stored(0),
            refused(ErrorCode::InvalidRecord),
            Some(422),
        ),
        (Outcome::Stale(4), Outcome::Stale(4), Some(409)),
    ] {
        let outcomes = Outcomes::from([(0, first), (1, second)]);
        let mut summary = Summary::default();
        summary.add(&write, post("/topics/t", V2, text).unwrap(), &outcomes);
        let refusal = summary.refusal();
        assert_eq!(refusal.map(|one| one.status), status, "{outcomes:?}");
    }
}

#[test]
fn an_event_is_one_line_and_a_read_continues_where_it_was_cut() {
    let text = r#"{"records":[{"value":"e30="},{"value":"WzEsDQoyXQ=="},{"value":"bnVsbA=="}]}"#;
    let batch = &post("/topics/t/partitions/0", V2_BINARY, text)
        .unwrap()
        .batches[&0];
    let event = "id: 1\ndata: {\"topic\":\"t\",\"partition\":0,\"offset\":1,\"timestamp\":7,\
                 \"key\":null,\"value\":[1,2]}\n\n";
    assert_eq!(render(batch, 1, true, 100), (event.to_owned(), 2));
    // The text `null` is no tombstone.
    let (last, next_offset) = render(batch, 2, false, 100);
    assert!(last.contains(r#""value":"null","value_encoding":"text""#) && next_offset == 3);
    assert_eq!(render(batch, 3, false, 100), (String::new(), 3));
}

#[test]
fn a_stream_begins_at_the_end_unless_it_resumes() {
    let start = |query, accept, last_event_id| {
        let url = format!("/topics/t/partitions/0/records?{query}");
        match route::parse(&Head {
            accept,
            last_event_id,
            ..head("GET", &url)
        }) {
            Ok(Route::Read(read)) => read.start,
            other => panic!("{other:?}"),
        }
    };
    let stream = Some("text/event-stream");
    assert_eq!(start("", None, None), Start::Earliest);
    assert_eq!(start("", stream, None), Start::Latest);
    assert_eq!(start("offset=2", stream, None), Start::Offset(2));
    assert_eq!(start("offset=2", stream, Some("8")), Start::Offset(9));
    assert_eq!(start("", stream, Some("-1")), Start::Offset(0));
}

#[test]
fn a_bad_influx_line_costs_only_itself_and_its_strings_stay_text() {
    let write = write_of(&head("POST", "/api/v2/write?bucket=t/autogen"));
    assert_eq!(write.topic, "t");
    let large = format!("b s=\"{}\"", "x".repeat(500));
    let context = Context {
        batch_bytes_max: 400,
        ..CONTEXT
    };
    for bad in [
        &b"b"[..],
        b"b s=\"open",
        b"b\xff v=1",
        b"b v=NaN,s=\"\ninner v=1\n\"",
        large.as_bytes(),
    ] {
        let text = [b"a v=1\n", bad, b"\nc v=2\nd s=\"x\""].concat();
        let (all, error) = parts(&write, &text, context).unwrap();
        let keys = Vec::from_iter(records(&all[0]).iter().map(|one| one["key"].clone()));
        assert_eq!(keys, ["a", "c", "d"]);
        let message = error.unwrap().message;
        assert!(message.starts_with("partial write: line 2") && message.ends_with("dropped=1"));
    }
}

#[test]
fn parts_fit_the_topic_and_a_failed_one_is_counted_with_those_after_it() {
    let write = write_of(&Head {
        content_type: Some(NDJSON),
        idempotency_key: Some("d:1"),
        ..head("POST", "/topics/t")
    });
    let values = Vec::from_iter((0..300).map(|number| json!([number, "x".repeat(number * 50)])));
    let text = Vec::from_iter(values.iter().map(Value::to_string)).join("\n");
    let context = Context {
        batch_bytes_max: 50_000,
        ..CONTEXT
    };
    let (all, _) = parts(&write, text.as_bytes(), context).unwrap();
    assert!(
        all.iter()
            .flat_map(records)
            .map(|one| one["value"].clone())
            .eq(values)
    );
    assert!(
        all.iter()
            .flat_map(|one| one.batches.values())
            .all(|one| one.len() <= 50_000)
    );
    assert!(all.windows(2).all(|two| two[0].mark != two[1].mark));
    let (mut summary, stored) = (Summary::default(), all[0].records.len());
    let busy = Outcome::Refused(ErrorCode::NotEnoughReplicas.code(), String::new());
    let mut results = [Outcome::Stored(0), busy].into_iter();
    for part in all {
        let outcomes = Outcomes::from_iter(results.next().map(|one| (part.records[0].0, one)));
        summary.add(&write, part, &outcomes);
    }
    let Refusal {
        status, message, ..
    } = summary.refusal().unwrap();
    assert!(
        status == 504 && message.contains(&format!("{stored} of 300")),
        "{message}"
    );
}

#[test]
fn a_login_has_several_forms_and_is_neither_stored_nor_quoted() {
    for (header, query) in [
        ("Basic YWRhOnB3", ""),
        ("Token ada:pw", "org=other"),
        ("Bearer ada:pw", ""),
        ("Token pw", "org=ada"),
        ("", "db=t&u=ada&p=p%77"),
        ("", "u=&p=ada:pw"),
    ] {
        let login = credentials::parse(header.as_bytes(), query);
        assert_eq!(
            login,
            Some(("ada".to_owned(), b"pw".to_vec())),
            "{header} {query}"
        );
    }
    assert_eq!(credentials::parse(b"Token pw", "u=ada"), None);
    let write = write_of(&head("POST", "/topics/t?event=up&u=ada&p=pw&API_KEY=1"));
    assert_eq!(write.headers, [("event".to_owned(), b"up".to_vec())]);
    assert!(
        !post("/write?db=t&p=hidden%", "", "")
            .unwrap_err()
            .message
            .contains("hidden")
    );
}

fn write_with(content_type: &str) -> Write {
    write_of(&Head {
        content_type: Some(content_type),
        ..head("POST", "/topics/t")
    })
}

/// The values into which a body is split on a topic with a limit of 400 bytes.
fn pieces(content_type: &str, text: &str) -> Result<Vec<Value>, Refusal> {
    let context = Context {
        batch_bytes_max: 400,
        ..CONTEXT
    };
    let (all, _) = parts(&write_with(content_type), text.as_bytes(), context)?;
    let stored = all.iter().flat_map(records);
    Ok(stored.map(|record| record["value"].clone()).collect())
}

#[test]
fn a_list_that_exceeds_a_record_is_split_into_lists_of_the_same_shape() {
    let objects = Vec::from_iter((0..100).map(|number| json!({"n": number, "text": "],\n{"})));
    for (content_type, body, pointer) in [
        ("application/json", json!(objects), ""),
        ("text/plain", json!({"metrics": objects}), "/metrics"),
    ] {
        let split = pieces(content_type, &format!("{body:#}\n")).unwrap();
        let arrays = split.iter().map(|piece| piece.pointer(pointer).unwrap());
        let joined = arrays.flat_map(|array| array.as_array().unwrap());
        assert!(split.len() > 1 && joined.eq(&objects));
    }
    for (content_type, item) in [
        ("text/plain; charset=utf-8", "[12:00] pump started\r\n"),
        ("text/plain", "log text=\"first\nsecond\"\n"),
        ("application/json", "{\"a\":\n1}"),
    ] {
        let split = pieces(content_type, &item.repeat(200)).unwrap();
        let texts = Vec::from_iter(split.iter().map(|piece| piece.as_str().unwrap()));
        assert_eq!(texts.concat(), item.repeat(200));
        assert!(texts.iter().all(|text| text.replace(item, "").is_empty()));
    }
    assert_eq!(
        pieces("application/json", "[{},{}]"),
        Ok(vec![json!([{}, {}])])
    );
}

#[test]
fn a_value_that_is_no_list_is_never_split() {
    let objects = ["{}"; 200].join(",");
    for (content_type, text) in [
        ("text/csv", "1,2\n".repeat(200)),
        ("text/plain", "x".repeat(500)),
        (
            "text/plain",
            format!("{{\n\"id\": 7,\n\"a\": [{objects}]}}"),
        ),
        (
            "application/json",
            format!("{{\"a\":[{objects}],\"id\":7}}"),
        ),
        ("application/json", format!("[{}]", ["1.5"; 200].join(","))),
        ("application/json", format!("[{objects}")),
        ("application/json", format!("[{objects},]")),
    ] {
        let status = pieces(content_type, &text).map_err(|refusal| refusal.status);
        assert_eq!(status, Err(413), "{text}");
    }
}

#[test]
fn an_envelope_is_checked_to_its_end_and_has_a_limit_of_records() {
    let count = |text: &str| {
        let parsed = parts(&write_with(V2), text.as_bytes(), CONTEXT);
        let counted =
            parsed.map(|(all, _)| all.iter().map(|part| part.records.len()).sum::<usize>());
        counted.map_err(|refusal| refusal.status)
    };
    let envelope = |count| format!("{{\"records\":[{}]}}", vec!["{}"; count].join(","));
    assert_eq!(count(&envelope(RECORDS_MAX + 1)), Ok(RECORDS_MAX + 1));
    assert_eq!(count(&envelope(ENVELOPE_RECORDS_MAX + 1)), Err(413));
    assert_eq!(count(r#"{"a":null,"records":[{}],"b":null} "#), Ok(1));
    for text in [
        r#"{"records":[{}],"records":[{}]}"#,
        r#"{"records":[{}],"key_schema":"s"}"#,
        r#"{"records":[{},]}"#,
        r#"{"records":[{} {}]}"#,
        r#"{"records":[{}],}"#,
        r#"{"records":[{}]}]"#,
        r#"{"records":[{}]"#,
        r#"{"records":null}"#,
        r#"{"records":[]}"#,
    ] {
        assert_eq!(count(text), Err(400), "{text}");
    }
}

#[test]
fn only_the_same_records_are_a_retry() {
    let batch = |query: &str, text: &str| {
        let url = format!("/topics/t/partitions/0?{query}");
        post(&url, NDJSON, text).unwrap().batches[&0].clone()
    };
    let comparison = Comparison {
        producer_id: -1,
        partition: 0,
        partition_count: 1,
        has_own_timestamps: false,
        limits: LIMITS,
    };
    let stored = batch("key=a&event=up", "1\n2");
    assert!(comparison.is_retry(&stored, &stored) && !comparison.is_retry(&stored, &[]));
    for (query, text) in [
        ("key=b&event=up", "1\n2"),
        ("key=a&event=join", "1\n2"),
        ("key=a&event=up", "1\n3"),
        ("key=a&event=up", "2"),
        ("key=a&event=up", "1\n2\n2"),
    ] {
        assert!(!comparison.is_retry(&batch(query, text), &stored), "{text}");
    }
}
