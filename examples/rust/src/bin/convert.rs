//! Unit conversion: replaces the number in `FIELD` by `(number + OFFSET) * SCALE`.
//!
//! The result has `DIGITS` decimal places. The defaults convert Fahrenheit to Celsius.

use examples::{Result, number, variable};
use redpanda_transform_sdk::{BorrowedRecord, on_record_written};

fn main() {
    let field: String = variable("FIELD", "temperature");
    let offset: f64 = variable("OFFSET", "-32");
    let scale: f64 = variable("SCALE", "0.5555555555555556");
    let digits: usize = variable("DIGITS", "2");
    on_record_written(|event, writer| -> Result<()> {
        let record = &event.record;
        let json = record.value().unwrap_or_default();
        let Some((reading, place)) = number(json, &field)? else {
            return Ok(writer.write(record)?);
        };
        let text = format!("{:.digits$}", (reading + offset) * scale);
        let value = [&json[..place.start], text.as_bytes(), &json[place.end..]].concat();
        let headers = record.headers().to_vec();
        let converted = BorrowedRecord::new_with_headers(record.key(), Some(&value), headers);
        Ok(writer.write(converted)?)
    });
}
