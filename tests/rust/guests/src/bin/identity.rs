//! Writes every record unchanged.

fn main() {
    redpanda_transform_sdk::on_record_written(|event, writer| writer.write(event.record));
}
