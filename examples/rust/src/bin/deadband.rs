//! A deadband filter: drops a reading that differs too little from the last one passed for its key.
//!
//! `FIELD` names the number and `DEADBAND` is the least change that counts. One reading in every
//! `HEARTBEAT_SECONDS` passes anyway, so that a steady sensor can be told from a dead one. When the
//! module is restarted it forgets its state, and the next reading of each key passes.

use std::cell::RefCell;
use std::collections::HashMap;
use std::time::{Duration, SystemTime};

use examples::{Result, number, variable};
use redpanda_transform_sdk::on_record_written;

/// Keys that are remembered. Memory is limited, so the table is emptied when it is full.
const KEYS_MAX: usize = 10_000;

fn main() {
    let field: String = variable("FIELD", "value");
    let deadband: f64 = variable("DEADBAND", "0.5");
    let heartbeat = Duration::from_secs(variable("HEARTBEAT_SECONDS", "900"));
    let passed = RefCell::new(HashMap::<Vec<u8>, (f64, SystemTime)>::new());
    on_record_written(|event, writer| -> Result<()> {
        let (record, mut passed) = (&event.record, passed.borrow_mut());
        let Some((reading, _)) = number(record.value().unwrap_or_default(), &field)? else {
            return Ok(writer.write(record)?);
        };
        let (key, now) = (record.key().unwrap_or_default(), record.timestamp());
        if let Some((last, at)) = passed.get(key)
            && (reading - last).abs() < deadband
            && now.duration_since(*at).is_ok_and(|age| age < heartbeat)
        {
            return Ok(());
        }
        if passed.len() >= KEYS_MAX {
            passed.clear();
        }
        passed.insert(key.to_vec(), (reading, now));
        Ok(writer.write(record)?)
    });
}
