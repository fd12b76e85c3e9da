//! Field redaction: sets the named members of a JSON value to `null`, at any depth.
//!
//! `FIELDS` is a list of names, separated by commas. A value that is not JSON is rejected rather
//! than passed on unchecked.

use examples::{Result, redact, variable};
use redpanda_transform_sdk::{BorrowedRecord, on_record_written};

fn main() {
    let fields: String = variable("FIELDS", "ssn");
    let names: Vec<String> = fields.split(',').map(|name| name.trim().into()).collect();
    on_record_written(|event, writer| -> Result<()> {
        let record = &event.record;
        // Tombstones, and the empty messages that clear a retained MQTT message, pass.
        let Some(value) = record.value().filter(|value| !value.is_empty()) else {
            return Ok(writer.write(record)?);
        };
        let (value, headers) = (redact(value, &names)?, record.headers().to_vec());
        let redacted = BorrowedRecord::new_with_headers(record.key(), Some(&value), headers);
        Ok(writer.write(redacted)?)
    });
}
