//! Reads the commands in a batch of the downlink, and adds headers to them.

use bytes::Bytes;
use kafka_lite::record_batch::{
    BatchBuilder, BatchOptions, BatchView, DecompressLimits, Record, RecordHeader,
};
use mirror_state::origin::origins;
use mqtt_mapping::record::TOPIC;

/// A record that may become an MQTT message.
pub(super) struct Command {
    /// Its offset in the batch.
    pub(super) offset: i64,
    pub(super) centre_offset: i64,
    pub(super) timestamp_ms: i64,
    /// Keys and values.
    pub(super) added_headers: Vec<(&'static [u8], &'static [u8])>,
}

/// Visits the records of whole batches, and returns the offset after the last batch.
pub(super) fn visit(
    pieces: &[Bytes],
    visitor: &mut dyn FnMut(&Record<'_>) -> Result<(), String>,
) -> Result<Option<i64>, String> {
    let mut scratch = Vec::new();
    let mut end_offset = None;
    for piece in pieces {
        let mut rest: &[u8] = piece;
        while let Some((view, after)) = BatchView::split_first(rest).map_err(text)? {
            view.check_crc().map_err(text)?;
            let records = view.records(&DecompressLimits::default(), &mut scratch);
            for record in records.map_err(text)? {
                visitor(&record.map_err(text)?)?;
            }
            end_offset = Some(view.header().next_offset());
            rest = after;
        }
    }
    Ok(end_offset)
}

pub(super) fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

/// Without a publish rule, only the records that name an MQTT topic are commands.
pub(super) fn commands(batch: &Bytes, has_rule: bool) -> Result<Vec<Command>, String> {
    let mut commands = Vec::new();
    visit(std::slice::from_ref(batch), &mut |record| {
        let mut headers = record.headers;
        if (has_rule || headers.any(|header| header.key == TOPIC))
            && let Some(origin) = origins(record.headers).last()
        {
            commands.push(Command {
                offset: record.offset,
                centre_offset: origin.offset,
                timestamp_ms: record.timestamp,
                added_headers: Vec::new(),
            });
        }
        Ok(())
    })?;
    Ok(commands)
}

/// The batch with the added headers of its commands. The downlink's origin header stays last.
pub(super) fn with_headers(batch: Bytes, commands: &[Command]) -> Result<Bytes, String> {
    if commands
        .iter()
        .all(|command| command.added_headers.is_empty())
    {
        return Ok(batch);
    }
    let view = BatchView::new(&batch).map_err(text)?;
    let mut builder = BatchBuilder::new(BatchOptions {
        compression: view.header().compression().map_err(text)?,
        ..BatchOptions::default()
    });
    let mut commands = commands.iter().peekable();
    visit(std::slice::from_ref(&batch), &mut |record| {
        let mut headers = Vec::from_iter(record.headers);
        let origin = headers.pop();
        if let Some(command) = commands.next_if(|command| command.offset == record.offset) {
            for &(key, value) in &command.added_headers {
                let value = Some(value);
                headers.push(RecordHeader { key, value });
            }
        }
        headers.extend(origin);
        builder
            .append(record.timestamp, record.key, record.value, &headers)
            .map_err(text)
    })?;
    Ok(builder.finish().map_err(text)?.into())
}
