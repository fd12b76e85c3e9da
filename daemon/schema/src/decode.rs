//! The JSON of records that name a schema, for the web page.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use kafka_lite::record_batch::{BatchView, DecompressLimits, Record};
use node::shard::Shard;
use schema::split_prefix;

use crate::limits::{DECODED_BYTES_MAX, DECODED_SCHEMAS_MAX};
use crate::{cache, worker};

/// By offset, the JSON of the key and of the value, where they could be decoded.
pub type Decoded = BTreeMap<i64, [Option<String>; 2]>;

/// Decodes the records of whole batches, if the registry is on.
pub async fn decode_batches(
    shard: &Rc<Shard>,
    pieces: &[Bytes],
    limits: DecompressLimits,
) -> Decoded {
    if !shard.config().serves_schemas() {
        return Decoded::new();
    }
    let mut ids = BTreeSet::new();
    visit(pieces, limits, |record| {
        let prefixes = [record.key, record.value]
            .into_iter()
            .flatten()
            .filter_map(split_prefix);
        ids.extend(prefixes.map(|(id, _)| id));
        ids.len() < DECODED_SCHEMAS_MAX
    });
    let (mut schemas, mut bytes) = (BTreeMap::new(), 0);
    for id in ids {
        match cache::schema(shard, id, false).await {
            Ok(Ok(schema)) if bytes < DECODED_BYTES_MAX => {
                bytes += schema.memory_bytes();
                schemas.insert(id, schema);
            }
            Ok(Err(_)) => {}
            Ok(Ok(_)) | Err(_) => break,
        }
    }
    if schemas.is_empty() {
        return Decoded::new();
    }
    let pieces = pieces.to_vec();
    let job = move || {
        let (mut decoded, mut bytes) = (Decoded::new(), 0);
        visit(&pieces, limits, |record| {
            let texts = [record.key, record.value].map(|part| {
                let (id, payload) = split_prefix(part?)?;
                let text = schemas.get(&id)?.decode(payload).ok();
                // A failure may have taken as long as a large result.
                bytes += text
                    .as_ref()
                    .map_or(DECODED_BYTES_MAX >> 6, |text| 64 + text.len());
                text
            });
            if texts.iter().any(Option::is_some) {
                decoded.insert(record.offset, texts);
            }
            bytes < DECODED_BYTES_MAX
        });
        decoded
    };
    worker::run(shard, job).await.unwrap_or_default()
}

/// Visits records while `each` returns true. The search reports batches that cannot be read.
fn visit(pieces: &[Bytes], limits: DecompressLimits, mut each: impl FnMut(&Record<'_>) -> bool) {
    let mut scratch = Vec::new();
    for piece in pieces {
        let mut rest = &piece[..];
        while let Ok(Some((batch, after))) = BatchView::split_first(rest) {
            rest = after;
            let records = batch.records(&limits, &mut scratch).into_iter().flatten();
            if !batch.header().is_control()
                && !records.map_while(Result::ok).all(|record| each(&record))
            {
                return;
            }
        }
    }
}
