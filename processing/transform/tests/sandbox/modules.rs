//! Which files are accepted as modules, and what a well-behaved one can do.

use kafka_lite::record_batch::{BatchOptions, Compression};
use transform::{MemoryPool, Module, Pass, PassOptions, Place, Unavailable};

use crate::rig::{
    COPY, NOW_MS, batch, batch_with, drive, finish, outputs, pass, processor, processor_in, source,
    when,
};

#[test]
fn a_file_that_is_no_transform_is_refused_with_the_cause() {
    let changed = |old: &str, new: &str| wat::parse_str(source("").replace(old, new)).unwrap();
    let whole = changed("", "");
    let wasi_close = r#""wasi_snapshot_preview1" "fd_close""#;
    for (bytes, cause) in [
        (Vec::new(), "it is empty"),
        (b"\x7fELF\x02".to_vec(), "native program"),
        (b" (module)".to_vec(), "text format"),
        (b"\0asm\x0d\0\x01\0".to_vec(), "not wasip2"),
        (vec![0; 11 << 20], "larger than 10 MiB"),
        (whole[..whole.len() >> 1].to_vec(), "invalid"),
        (b"\0asm\x01\0\0\0".to_vec(), "check_abi_version_2"),
        (changed("version_2", "version_3"), "versions 1 and 2"),
        (changed(wasi_close, r#""env" "sleep""#), "`env.sleep`"),
        (
            changed(wasi_close, r#""redpanda_schema_registry" "x""#),
            "no schema registry",
        ),
        (
            changed("(param i32) (result i32)", "(result i32 i32)"),
            "multi",
        ),
        (changed("\"_start\"", "\"run\""), "`_start`"),
        (changed("(export \"memory\")", ""), "`memory`"),
        (
            changed("(func $recurse", "(start $check) (func $recurse"),
            "start",
        ),
    ] {
        let error = Module::compile(&bytes, &MemoryPool::new(1 << 20)).unwrap_err();
        assert!(error.to_string().contains(cause), "{cause}: {error}");
    }
}

#[test]
fn a_module_that_cannot_start_blames_no_record() {
    for (old, new, cause) in [
        ("(call $check)", "(call $exit (i32.const 3))", "code 3"),
        ("\"memory\") 1", "\"memory\") 5", "320 KiB of memory"),
        ("$close (param i32) (result i32)", "$close", "fd_close"),
    ] {
        let text = source(COPY).replace(old, new);
        let mut processor = processor_in(&MemoryPool::new(1 << 20), Place::Topic, &text);
        let Err(Unavailable::Start(failure)) = drive(|turn| processor.start(turn)) else {
            panic!("{cause}: it started");
        };
        assert!(failure.cause.contains(cause), "{failure}");
        let mut pass = Pass::new(vec![batch(0, &["a"])], 0..1, PassOptions::default());
        finish(&mut pass, &mut processor).unwrap_err();
        assert_eq!((pass.range(), pass.rejections().count()), (0..0, 0));
    }
}

#[test]
fn both_abi_versions_read_a_range_of_batches_in_any_codec() {
    for (version, compression) in ["1", "2"].into_iter().cycle().zip(Compression::ALL) {
        let text = source(COPY).replace("version_2", &format!("version_{version}"));
        let mut processor = processor_in(&MemoryPool::new(1 << 20), Place::Topic, &text);
        let options = BatchOptions {
            compression,
            ..BatchOptions::default()
        };
        let pieces = vec![batch_with(options, &["a", "b", "c"]), batch(7, &["d", "e"])];
        let mut pass = Pass::new(pieces, 1..8, PassOptions::default());
        finish(&mut pass, &mut processor).unwrap();
        assert_eq!(outputs(&pass), ["1:b", "2:c", "7:d"]);
        assert_eq!(pass.range(), 1..8);
        let first = pass.output().iter().next().unwrap();
        assert_eq!(first.record.timestamp, NOW_MS + 1);
        assert_eq!(processor.counters().read_records, 3);
    }
}

#[test]
fn a_module_chooses_among_its_output_topics_only() {
    let to = |options: u32| {
        format!(
            "(call $write_to (i32.const 1024) (local.get $length) (i32.const {options}) (i32.const 3))"
        )
    };
    let unknown = format!(
        "(if (i32.ne {} (i32.const -3)) (then unreachable))",
        to(520)
    );
    let body = when('b', &format!("(drop {})", to(512))) + &when('x', &unknown) + COPY;
    let mut processor = processor(Place::Topic, &body);
    let pass = pass(&mut processor, &["b", "x"]);
    let topics: Vec<usize> = pass.output().iter().map(|one| one.topic).collect();
    assert_eq!(outputs(&pass), ["0:b", "0:b", "1:x"]);
    assert_eq!(topics, [1, 0, 0]);
    let line = processor.log().lines().next().unwrap();
    assert_eq!(line.text, "write refused: `x` is not an output topic");
}

#[test]
fn a_pass_ends_between_records_when_its_output_is_full_and_the_instance_lives_on() {
    let mut processor = processor(Place::Topic, COPY);
    let options = PassOptions {
        output_bytes: 1,
        ..PassOptions::default()
    };
    for (offset, expected) in (0..).zip(["0:a", "1:b"]) {
        let mut pass = Pass::new(vec![batch(0, &["a", "b", "c"])], offset..3, options);
        finish(&mut pass, &mut processor).unwrap();
        assert_eq!(outputs(&pass), [expected]);
        assert_eq!(pass.range(), offset..offset + 1);
    }
    assert_eq!(processor.generation(), 0);
}
