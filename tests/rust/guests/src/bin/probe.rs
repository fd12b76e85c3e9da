//! Does what the first word of a record's value says; writes any other record with `SUFFIX` added.

use std::hint::black_box;

use examples::{Result, variable};
use redpanda_transform_sdk::{BorrowedHeader, BorrowedRecord, WriteOptions, on_record_written};

#[link(wasm_import_module = "redpanda_transform")]
unsafe extern "C" {
    fn write_record(buffer: *const u8, length: u32) -> i32;
}

fn recurse(depth: u64) -> u64 {
    match black_box(depth) {
        u64::MAX => 0,
        _ => black_box(recurse(depth + 1)),
    }
}

fn main() {
    let suffix: String = variable("SUFFIX", "");
    // Drops the records whose value ends in one of these characters.
    let dropped_endings: String = variable("DROP", "");
    let second_topic = std::env::var("REDPANDA_OUTPUT_TOPIC_1").ok();
    on_record_written(|event, writer| -> Result<()> {
        let key = event.record.key();
        let text = String::from_utf8_lossy(event.record.value().unwrap_or_default());
        let mut value = format!("{text}{suffix}");
        match text.split(' ').next().unwrap_or_default() {
            _ if text.ends_with(|last| dropped_endings.contains(last)) => return Ok(()),
            "panic" => panic!("cannot handle {text}"),
            "loop" => loop {
                black_box(());
            },
            "memory" => loop {
                black_box(Vec::<u8>::with_capacity(1 << 20)).leak();
            },
            "stack" => drop(recurse(0)),
            "flood" => loop {
                writer.write(BorrowedRecord::new(key, Some(&[0; 4096])))?;
            },
            // SAFETY: the host checks the pointer; that is what is tested.
            "pointer" => drop(unsafe { write_record(0xffff_fff0 as *const u8, 64) }),
            "log" => println!("{text}"),
            "file" => value = format!("{:?}", std::fs::read("/etc/hostname").is_ok()),
            "bare" => return Ok(writer.write(BorrowedRecord::new(None, Some(b"bare")))?),
            _ => {}
        }
        let mut headers = event.record.headers().to_vec();
        if text.starts_with("rename ") {
            for header in headers.iter_mut().filter(|it| it.key() == b"mqtt.topic") {
                *header = BorrowedHeader::new(b"mqtt.topic", Some(b"plant/a/renamed"));
            }
        }
        let record = BorrowedRecord::new_with_headers(key, Some(value.as_bytes()), headers);
        if let Some(topic) = &second_topic {
            writer.write_with_options(&record, WriteOptions::to_topic(topic))?;
        }
        Ok(writer.write(&record)?)
    });
}
