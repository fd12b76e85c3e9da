//! Cuts a local batch into small ones, for a topic whose records are read one by one.

use bytes::Bytes;
use kafka_lite::record_batch::{
    BatchBuilder, BatchOptions, BatchReadError, BatchView, DecompressLimits,
};

use crate::records::ConversionFault;

/// The records of a batch of the downlink, in batches of its codec. Each ends with the record that
/// takes it to `part_bytes` before compression, except that a record of that size begins a new one.
///
/// # Errors
/// The batch cannot be read.
pub fn split_batch(batch: &Bytes, part_bytes: usize) -> Result<Vec<Bytes>, String> {
    split(batch, part_bytes).map_err(|fault| fault.to_string())
}

fn split(batch: &Bytes, part_bytes: usize) -> Result<Vec<Bytes>, ConversionFault> {
    let view = BatchView::new(batch).map_err(BatchReadError::from)?;
    let options = BatchOptions {
        compression: view.header().compression().map_err(BatchReadError::from)?,
        ..BatchOptions::default()
    };
    let (mut parts, mut scratch) = (Vec::new(), Vec::new());
    let mut builder = BatchBuilder::new(options);
    for record in view.records(&DecompressLimits::default(), &mut scratch)? {
        let record = record.map_err(BatchReadError::from)?;
        let is_large = record.value.is_some_and(|value| value.len() >= part_bytes);
        if builder.records_count() > 0 && (is_large || builder.uncompressed_bytes() >= part_bytes) {
            let part = std::mem::replace(&mut builder, BatchBuilder::new(options));
            parts.push(exact(part)?);
        }
        let headers = Vec::from_iter(record.headers);
        builder.append(record.timestamp, record.key, record.value, &headers)?;
    }
    parts.push(exact(builder)?);
    Ok(parts)
}

/// The log keeps a batch in memory for a while, and counts only its length.
fn exact(builder: BatchBuilder) -> Result<Bytes, ConversionFault> {
    Ok(builder.finish()?.into_boxed_slice().into())
}

#[cfg(test)]
mod tests {
    use kafka_lite::record_batch::{Compression, RecordHeader};

    use super::{BatchBuilder, BatchOptions, BatchView, Bytes, DecompressLimits, split_batch};

    /// Everything of each record but its offset.
    fn records(batch: &Bytes) -> Vec<String> {
        let view = BatchView::new(batch).unwrap();
        view.check_crc().unwrap();
        let mut scratch = Vec::new();
        let records = view.records(&DecompressLimits::default(), &mut scratch);
        let texts = records.unwrap().map(|record| {
            let record = record.unwrap();
            let headers = Vec::from_iter(record.headers.map(|header| (header.key, header.value)));
            format!(
                "{:?}",
                (record.timestamp, record.key, record.value, headers)
            )
        });
        texts.collect()
    }

    #[test]
    fn the_parts_are_small_and_have_every_record_in_order() {
        for compression in [Compression::None, Compression::Lz4] {
            let mut builder = BatchBuilder::new(BatchOptions {
                compression,
                ..BatchOptions::default()
            });
            for number in 0..200_u8 {
                let value = vec![number; if number == 77 { 5000 } else { 90 }];
                let value = (number != 5).then_some(value.as_slice());
                let headers = [RecordHeader {
                    key: b"origin",
                    value: Some(&[number]),
                }];
                let timestamp = 1000 - i64::from(number);
                builder
                    .append(timestamp, Some(&[number]), value, &headers)
                    .unwrap();
            }
            let batch = Bytes::from(builder.finish().unwrap());
            let parts = split_batch(&batch, 1000).unwrap();
            assert_eq!(
                Vec::from_iter(parts.iter().flat_map(records)),
                records(&batch)
            );
            assert!(parts.len() < 30, "{} parts", parts.len());
            for part in &parts {
                let header = *BatchView::new(part).unwrap().header();
                assert_eq!(header.compression().unwrap(), compression);
                assert!(header.records_count <= 10);
                assert!(part.len() < 1200 || header.records_count == 1);
            }
        }
    }
}
