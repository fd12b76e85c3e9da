//! Modules from a few lines of text, batches from strings, and a driver for passes.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kafka_lite::record_batch::{BatchBuilder, BatchOptions, BatchView, DecompressLimits};
use transform::{
    Definition, MemoryPool, Module, Pass, PassError, PassOptions, Place, Processor, Progress, Turn,
};

pub(crate) const NOW_MS: i64 = 1_800_000_000_000;

/// Writes the current record.
pub(crate) const COPY: &str = "(drop (call $write (i32.const 1024) (local.get $length)))";

/// A module that runs `body` for each record. The payload is at 1024, and `$first` is the first
/// byte of a short value without a key. At 512 are the write options for the topic `b`.
pub(crate) fn source(body: &str) -> String {
    format!(
        r#"(module
  (import "redpanda_transform" "check_abi_version_2" (func $check))
  (import "redpanda_transform" "read_batch_header"
    (func $header (param i32 i32 i32 i32 i32 i32 i32 i32 i32 i32) (result i32)))
  (import "redpanda_transform" "read_next_record"
    (func $read (param i32 i32 i32 i32 i32) (result i32)))
  (import "redpanda_transform" "write_record" (func $write (param i32 i32) (result i32)))
  (import "redpanda_transform" "write_record_with_options"
    (func $write_to (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_write" (func $print (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "random_get" (func $random (param i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_close" (func $close (param i32) (result i32)))
  (import "wasi_snapshot_preview1" "proc_exit" (func $exit (param i32)))
  (memory (export "memory") 1)
  (data (i32.const 512) "\01\02b")
  (data (i32.const 520) "\01\02x")
  (data (i32.const 528) "\18\02\00\00\06\00\00\00oh\1bno\n")
  (func $recurse (call $recurse) (call $recurse))
  (func (export "_start") (local $length i32) (local $first i32) (local $last i32)
    (call $check)
    (loop $next
      (drop (call $header (i32.const 0) (i32.const 8) (i32.const 16) (i32.const 24) (i32.const 32)
        (i32.const 40) (i32.const 48) (i32.const 56) (i32.const 64) (i32.const 72)))
      (local.set $length
        (call $read (i32.const 80) (i32.const 88) (i32.const 96)
          (i32.const 1024) (i32.const 60000)))
      (local.set $first (i32.load8_u (i32.const 1026)))
      {body}
      (br $next))))"#
    )
}

/// Runs `body` for values that begin with `letter`.
pub(crate) fn when(letter: char, body: &str) -> String {
    let code = u32::from(letter);
    format!("(if (i32.eq (local.get $first) (i32.const {code})) (then {body}))")
}

/// Drops a record whose first byte is that of the previous one.
pub(crate) fn changes_only() -> String {
    format!(
        "(if (i32.ne (local.get $first) (local.get $last)) (then {COPY}))
         (local.set $last (local.get $first))"
    )
}

pub(crate) fn definition(on: Place) -> Definition {
    let outputs = ["a".to_owned(), "b".to_owned()];
    Definition {
        name: "t".to_owned(),
        on,
        input_topic: "in".to_owned(),
        output_topics: outputs.into_iter().filter(|_| on == Place::Topic).collect(),
        mirror: (on == Place::Mirror).then(|| "m".to_owned()),
        memory_bytes: 256 << 10,
        timeout_ms: 15,
        ..Definition::default()
    }
}

pub(crate) fn processor_in(pool: &Arc<MemoryPool>, on: Place, text: &str) -> Processor {
    let module = Module::compile(&wat::parse_str(text).unwrap(), pool).unwrap();
    Processor::new(Arc::new(module), &definition(on), [7; 32])
}

pub(crate) fn processor(on: Place, body: &str) -> Processor {
    processor_in(&MemoryPool::new(64 << 20), on, &source(body))
}

pub(crate) fn batch_with(options: BatchOptions, values: &[&str]) -> Bytes {
    let mut builder = BatchBuilder::new(options);
    for (timestamp, value) in (NOW_MS..).zip(values) {
        let value = Some(value.as_bytes());
        builder.append(timestamp, None, value, &[]).unwrap();
    }
    builder.finish().unwrap().into()
}

pub(crate) fn batch(base_offset: i64, values: &[&str]) -> Bytes {
    let options = BatchOptions {
        base_offset,
        ..BatchOptions::default()
    };
    batch_with(options, values)
}

/// Calls `step` with a clock that advances by 1 ms at each reading; returns how often it yielded.
pub(crate) fn drive<E>(mut step: impl FnMut(Turn<'_>) -> Result<Progress, E>) -> Result<u32, E> {
    let now = Cell::new(Duration::ZERO);
    let clock = || now.replace(now.get() + Duration::from_millis(1));
    let turn = Turn {
        clock: &clock,
        wall_ms: NOW_MS,
    };
    let mut yields = 0;
    while step(turn)? == Progress::Yield {
        yields += 1;
    }
    Ok(yields)
}

pub(crate) fn finish(pass: &mut Pass, processor: &mut Processor) -> Result<u32, PassError> {
    drive(|turn| pass.run(processor, turn))
}

/// A finished pass over one batch.
pub(crate) fn pass(processor: &mut Processor, values: &[&str]) -> Pass {
    let mut pass = Pass::new(vec![batch(0, values)], 0..i64::MAX, PassOptions::default());
    finish(&mut pass, processor).unwrap();
    pass
}

pub(crate) fn text(bytes: Option<&[u8]>) -> String {
    String::from_utf8_lossy(bytes.unwrap_or_default()).into_owned()
}

/// `OFFSET:VALUE` of each output.
pub(crate) fn outputs(pass: &Pass) -> Vec<String> {
    let records = pass.output().iter().map(|one| one.record);
    let shown = records.map(|record| format!("{}:{}", record.offset, text(record.value)));
    shown.collect()
}

/// `OFFSET:VALUE` of each record in these batches.
pub(crate) fn records(mut batches: &[u8]) -> Vec<String> {
    let (mut all, mut scratch) = (Vec::new(), Vec::new());
    while let Some((view, rest)) = BatchView::split_first(batches).unwrap() {
        view.check_crc().unwrap();
        let limits = DecompressLimits::default();
        for record in view.records(&limits, &mut scratch).unwrap() {
            let record = record.unwrap();
            all.push(format!("{}:{}", record.offset, text(record.value)));
        }
        batches = rest;
    }
    all
}
