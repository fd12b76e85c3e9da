//! The host functions of transforms, called in any order with any arguments.
//!
//! The input is a script for a module that interprets it: for each call one byte that selects the
//! function and ten arguments of two bytes. An argument from 0xff00 up is sign-extended. The
//! script lies in the module's memory, so it is also the data that pointers refer to.

use std::cell::Cell;
use std::fmt::Write;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use kafka_lite::record_batch::{BatchBuilder, BatchOptions, BatchView, DecompressLimits};
use transform::delivery::Delivery;
use transform::ingest::{Ingest, Verdict};
use transform::limits::{LOG_BYTES_MAX, RECORD_OUTPUT_BYTES_MAX};
use transform::{Definition, MemoryPool, Module, Place, Processor, Progress, Turn};

const ABI: &str = "redpanda_transform";
const WASI: &str = "wasi_snapshot_preview1";

/// Module, name and number of arguments.
const FUNCTIONS: [(&str, &str, usize); 15] = [
    (ABI, "read_batch_header", 10),
    (ABI, "read_next_record", 5),
    (ABI, "write_record", 2),
    (ABI, "write_record_with_options", 4),
    (WASI, "args_get", 2),
    (WASI, "args_sizes_get", 2),
    (WASI, "environ_get", 2),
    (WASI, "environ_sizes_get", 2),
    (WASI, "clock_res_get", 2),
    (WASI, "clock_time_get", 3),
    (WASI, "fd_write", 4),
    (WASI, "fd_read", 4),
    (WASI, "poll_oneoff", 4),
    (WASI, "random_get", 2),
    (WASI, "sched_yield", 0),
];

/// Where the module puts the payload of a record. The script is its key, after two bytes of length.
const PAYLOAD: u16 = 256;
const CALL_BYTES: usize = 21;
const CALLS_MAX: usize = 24;

static MODULE: LazyLock<Arc<Module>> = LazyLock::new(|| {
    let (mut imports, mut calls) = (String::new(), String::new());
    for (number, (module, name, count)) in FUNCTIONS.into_iter().enumerate() {
        let (mut types, mut arguments) = (String::new(), String::new());
        for index in 0..count {
            let is_wide = name == "clock_time_get" && index == 1;
            types += if is_wide { " i64" } else { " i32" };
            arguments += &format!("(call $argument (local.get $call) (i32.const {index})) ");
            arguments += if is_wide { "i64.extend_i32_u " } else { "" };
        }
        let signature = format!("(func ${name} (param{types}) (result i32))");
        writeln!(imports, "(import \"{module}\" \"{name}\" {signature})").unwrap();
        let is_selected = format!("(i32.eq (i32.load8_u (local.get $call)) (i32.const {number}))");
        writeln!(
            calls,
            "(if {is_selected} (then {arguments} call ${name} drop))"
        )
        .unwrap();
    }
    let (zeros, script) = ("(i32.const 0) ".repeat(10), usize::from(PAYLOAD) + 2);
    let script_end = script + CALL_BYTES * CALLS_MAX;
    let text = format!(
        r#"(module {imports} (import "{ABI}" "check_abi_version_2" (func))
  (memory (export "memory") 1)
  (func $argument (param $call i32) (param $index i32) (result i32) (local $value i32)
    (local.set $value
      (i32.load16_u offset=1
        (i32.add (local.get $call) (i32.shl (local.get $index) (i32.const 1)))))
    (select (i32.extend16_s (local.get $value)) (local.get $value)
      (i32.ge_u (local.get $value) (i32.const 0xff00))))
  (func (export "_start") (local $call i32)
    (loop $records
      (drop (call $read_batch_header {zeros}))
      (drop (call $read_next_record
        (i32.const 0) (i32.const 0) (i32.const 0) (i32.const {PAYLOAD}) (i32.const 4096)))
      (local.set $call (i32.const {script}))
      (loop $calls {calls}
        (local.set $call (i32.add (local.get $call) (i32.const {CALL_BYTES})))
        (br_if $calls (i32.lt_u (local.get $call) (i32.const {script_end}))))
      (br $records))))"#
    );
    let bytes = wat::parse_str(text).unwrap();
    Arc::new(Module::compile(&bytes, &MemoryPool::new(usize::MAX)).unwrap())
});

/// Runs the script on two records, between topics and on ingest; returns the number of outputs.
fn run(input: &[u8]) -> usize {
    let mut script = input.to_vec();
    script.resize(CALL_BYTES * CALLS_MAX, u8::MAX);
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for timestamp in [-1, i64::MAX] {
        builder.append(timestamp, Some(&script), None, &[]).unwrap();
    }
    let batch = Bytes::from(builder.finish().unwrap());
    let places = [Place::Topic, Place::Ingest];
    places.map(|on| run_on(on, batch.clone())).iter().sum()
}

fn run_on(on: Place, batch: Bytes) -> usize {
    let definition = Definition {
        name: "fuzz".to_owned(),
        on,
        input_topic: "a".to_owned(),
        output_topics: vec!["a".to_owned(), "b".to_owned()],
        ..Definition::default()
    };
    let mut processor = Processor::new(Arc::clone(&MODULE), &definition, [0; 32]);
    let now = Cell::new(Duration::ZERO);
    let turn = Turn {
        clock: &|| now.replace(now.get() + Duration::from_millis(100)),
        wall_ms: 0,
    };
    let limits = DecompressLimits::default();
    let mut ingest = Ingest::new(batch, 9, limits).unwrap();
    // No record is lost to an error: each is finished or rejected.
    while ingest.pass.run(&mut processor, turn).unwrap() == Progress::Yield {}
    let (pass, counters) = (&ingest.pass, processor.counters());
    let done = counters.read_records + counters.rejected_records;
    assert_eq!(pass.range(), 0..i64::try_from(done).unwrap());
    let output = pass.output();
    assert_eq!(output.iter().count(), output.len(), "an output is invalid");
    assert!(output.size_bytes() <= 3 * RECORD_OUTPUT_BYTES_MAX);
    for rejection in pass.rejections() {
        let mut records = output.iter().map(|one| one.record);
        assert!(records.all(|one| one.offset != rejection.record.offset));
    }
    let batch = match (on, ingest.finish()) {
        (Place::Topic, _) => Delivery::new(output, 0, 0)
            .poll_offer()
            .unwrap()
            .map(|one| one.batch),
        (_, Verdict::Append(batch)) => Some(batch),
        (_, Verdict::Dropped | Verdict::Refused { .. }) => None,
    };
    if let Some(batch) = batch {
        let (view, mut scratch) = (BatchView::new(&batch).unwrap(), Vec::new());
        let mut records = view.records(&limits, &mut scratch).unwrap();
        assert!(records.all(|record| record.is_ok()));
    }
    let lines: Vec<_> = processor.log().lines().map(|line| &line.text).collect();
    assert!(lines.iter().map(|line| line.len()).sum::<usize>() <= LOG_BYTES_MAX);
    assert!(!lines.iter().any(|line| line.contains(char::is_control)));
    output.len()
}

/// Panics if the host panics, loses a record, or accepts an invalid one.
pub fn check(input: &[u8]) {
    run(input);
}

fn call(name: &str, arguments: &[u16]) -> Vec<u8> {
    let number = FUNCTIONS.iter().position(|(_, known, _)| *known == name);
    let mut bytes = vec![u8::try_from(number.unwrap()).unwrap()];
    bytes.extend(arguments.iter().flat_map(|one| one.to_le_bytes()));
    bytes.resize(CALL_BYTES, 0);
    bytes
}

/// A valid call of each function, followed by a write of the record.
#[must_use]
pub fn corpus() -> Vec<Vec<u8>> {
    let length = u16::try_from(CALL_BYTES * CALLS_MAX + 4).unwrap();
    // The unused arguments of the first call serve as data.
    let data = |argument: u16| PAYLOAD + 3 + 2 * argument;
    let calls = [
        call("sched_yield", &[]),
        call("read_batch_header", &[0, 8, 16, 24, 32, 40, 48, 56, 64, 72]),
        call("read_next_record", &[0, 8, 16, PAYLOAD, length]),
        call(
            "write_record_with_options",
            &[PAYLOAD, length, data(4), 3, 0x0201, u16::from(b'b')],
        ),
        call("args_get", &[0, 64]),
        call("args_sizes_get", &[0, 4]),
        call("environ_get", &[0, 64]),
        call("environ_sizes_get", &[0, 4]),
        call("clock_res_get", &[1, 0]),
        call("clock_time_get", &[0, 0, 8]),
        call("fd_write", &[2, data(4), 1, 0, PAYLOAD, 0, 100, 0]),
        call("fd_read", &[0, 0, 1, 0]),
        call("poll_oneoff", &[PAYLOAD, 4096, 2, 0]),
        call("random_get", &[4096, 40]),
    ];
    let write = call("write_record", &[PAYLOAD, length]);
    calls.map(|first| [first, write.clone()].concat()).into()
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_scripts_of_the_corpus_reach_their_writes() {
        let outputs: Vec<usize> = super::corpus().iter().map(|one| super::run(one)).collect();
        // The second script skips a record, and the fourth writes to a second topic too.
        assert_eq!((outputs[0], outputs[2], outputs[3]), (4, 4, 6));
        assert_eq!(outputs[4..], [4; 10]);
    }
}
