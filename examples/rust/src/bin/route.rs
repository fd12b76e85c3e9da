//! Routing by key: a record whose key begins with the name of an output topic goes to that topic.
//!
//! With `--output-topic other,alarms`, the key `alarms/boiler` goes to `alarms`. Every other record
//! goes to the first output topic.

use examples::Result;
use redpanda_transform_sdk::{WriteOptions, on_record_written};

fn main() {
    let topic = |index| std::env::var(format!("REDPANDA_OUTPUT_TOPIC_{index}")).ok();
    let topics: Vec<String> = (0..).map_while(topic).collect();
    on_record_written(|event, writer| -> Result<()> {
        let key = event.record.key().unwrap_or_default();
        let prefix = key.split(|byte| *byte == b'/').next();
        let topic = topics.iter().find(|name| Some(name.as_bytes()) == prefix);
        let options = WriteOptions::new(topic.map(String::as_str));
        Ok(writer.write_with_options(&event.record, options)?)
    });
}
