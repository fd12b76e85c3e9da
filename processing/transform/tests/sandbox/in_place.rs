//! Transforms that keep offsets: on ingest and on a mirror.

use bytes::Bytes;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::primitive::Uuid;
use kafka_lite::record_batch::{
    BatchBuilder, BatchHeader, BatchOptions, BatchProducer, Compression, DecompressLimits,
    RecordHeader,
};
use transform::ingest::{Ingest, Verdict};
use transform::mirror_cache::{MirrorCache, Transformed};
use transform::{Pass, PassOptions, Place, Processor};

use crate::rig::{COPY, batch, batch_with, changes_only, finish, processor, records, text, when};

fn ingest(processor: &mut Processor, batch: Bytes) -> Verdict {
    let mut ingest = Ingest::new(batch, 9, DecompressLimits::default()).unwrap();
    finish(&mut ingest.pass, processor).unwrap();
    ingest.finish()
}

#[test]
fn a_thinned_batch_keeps_its_offsets_sequences_and_codec() {
    let options = BatchOptions {
        compression: Compression::Lz4,
        producer: Some(BatchProducer {
            id: 5,
            epoch: 1,
            base_sequence: 10,
        }),
        ..BatchOptions::default()
    };
    let mut processor = processor(Place::Ingest, &changes_only());
    for (values, expected) in [
        (["a", "a", "b", "b"], &["0:a", "2:b"][..]),
        (["b", "b", "b", "b"], &[]),
    ] {
        let Verdict::Append(bytes) = ingest(&mut processor, batch_with(options, &values)) else {
            panic!("the sequences must be stored");
        };
        assert_eq!(records(&bytes), expected);
        let header = BatchHeader::decode(&bytes).unwrap();
        assert_eq!(header.producer(), options.producer);
        assert_eq!((header.next_offset(), header.last_sequence()), (4, 13));
        let is_compressed = header.compression() == Ok(Compression::Lz4);
        assert_eq!(is_compressed, !expected.is_empty());
    }
    assert_eq!(ingest(&mut processor, batch(0, &["b"])), Verdict::Dropped);
}

#[test]
fn an_output_inherits_the_arrival_unless_it_is_that_of_an_unknown_clock() {
    // Three zeros are a record with an empty key, an empty value and no headers.
    let write_new = "(i32.store (i32.const 2048) (i32.const 0))
        (drop (call $write (i32.const 2048) (i32.const 3)))";
    for (place, body, keys, expected) in [
        (Place::Topic, write_new, &["mqtt.arrival", "unit"][..], true),
        (Place::Topic, COPY, &["mqtt.arrival"], true),
        (Place::Mirror, write_new, &["mqtt.arrival"], true),
        (Place::Topic, write_new, &["mqtt.arrival", "_o"], false),
        (Place::Topic, write_new, &["unit"], false),
    ] {
        let header = |key: &&'static str| RecordHeader {
            key: key.as_bytes(),
            value: Some(b"7"),
        };
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder
            .append(
                5,
                None,
                Some(b"x"),
                &Vec::from_iter(keys.iter().map(header)),
            )
            .unwrap();
        let pieces = vec![builder.finish().unwrap().into()];
        let mut pass = Pass::new(pieces, 0..1, PassOptions::default());
        finish(&mut pass, &mut processor(place, body)).unwrap();
        let output = pass.output().iter().next().unwrap().record;
        let found = Vec::from_iter(output.headers.map(|header| header.key));
        assert_eq!(
            found,
            Vec::from_iter(expected.then_some(b"mqtt.arrival")),
            "{keys:?}"
        );
    }
}

#[test]
fn a_failure_or_a_second_output_refuses_the_batch_and_names_the_record() {
    let body = when('!', "unreachable") + &when('2', COPY) + COPY;
    for (value, expected) in [("!", "panicked"), ("2", "second record")] {
        let mut processor = processor(Place::Ingest, &body);
        let Verdict::Refused {
            code: ErrorCode::InvalidRecord,
            record_number: Some(1),
            cause,
        } = ingest(&mut processor, batch(0, &["a", value, "c"]))
        else {
            panic!("{value} was not refused");
        };
        assert!(cause.contains(expected), "{cause}");
    }
    // A client cannot use the rewrite to get a batch past the checks.
    Ingest::new(batch(1, &["a"]), 9, DecompressLimits::default()).unwrap_err();
}

#[test]
fn only_the_headers_of_the_broker_survive_a_module_that_strips_all() {
    assert_eq!(surviving_headers(Place::Mirror), ["mqtt.delivery", "_o"]);
    let for_subscribers = ["mqtt.delivery", "_o", "mqtt.topic", "mqtt.retain"];
    assert_eq!(surviving_headers(Place::Ingest), for_subscribers);
}

fn surviving_headers(on: Place) -> Vec<String> {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let keys = [
        "mqtt.delivery",
        "name",
        "_o",
        "mqtt.topic",
        "mqtt.client",
        "mqtt.retain",
    ];
    let headers = keys
        .map(str::as_bytes)
        .map(|key| RecordHeader { key, value: None });
    builder.append(0, None, Some(b"v"), &headers).unwrap();
    let strip = "(i32.store8 (i32.const 1027) (i32.const 0))
        (drop (call $write (i32.const 1024) (i32.const 4)))";
    let pieces = vec![builder.finish().unwrap().into()];
    let mut pass = Pass::new(pieces, 0..1, PassOptions::default());
    finish(&mut pass, &mut processor(on, strip)).unwrap();
    let headers = pass.output().iter().flat_map(|one| one.record.headers);
    headers.map(|header| text(Some(header.key))).collect()
}

#[test]
fn a_mirror_that_reads_again_gets_the_same_records_or_a_new_instance() {
    let (key, mut cache) = ((Uuid([1; 16]), 0), MirrorCache::default());
    let mut processor = processor(Place::Mirror, &changes_only());
    let mut read = |cache: &mut MirrorCache, range: std::ops::Range<i64>| {
        let result = cache.get(key, None, range.start).unwrap_or_else(|| {
            cache.begin(key, range.start, &mut processor);
            let pieces = vec![batch(0, &["a", "a", "b"]), batch(3, &["b", "b", "c"])];
            let mut pass = Pass::new(pieces, range, PassOptions::default());
            finish(&mut pass, &mut processor).unwrap();
            let result = Transformed::new(&pass).unwrap();
            cache.insert(key, None, result.clone(), processor.generation());
            result
        });
        records(&result.batches().unwrap())
    };
    assert_eq!(read(&mut cache, 0..4), ["0:a", "2:b"]);
    assert_eq!(read(&mut cache, 2..4), ["0:a", "2:b"]);
    assert_eq!(read(&mut cache, 4..5), [""; 0]);
    cache.release(key, 4);
    // The old instance has seen `b`, and would drop it.
    assert_eq!(read(&mut cache, 2..6), ["2:b", "5:c"]);
}
