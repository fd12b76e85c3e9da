//! Reads records with the schemas that they name, for the web page and the mirror.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Instant;

use bytes::Bytes;
use daemon_node::shard::Shard;
use kafka_lite::record_batch::{BatchView, DecompressLimits, Record};
use schema::parser::{Failure, Parser, Payloads, Task};
use schema::{Bundle, split_prefix};

use crate::limits::{DECODED_BYTES_MAX, DECODED_SCHEMAS_MAX, DECODING_TIME_MAX};
use crate::{cache, with_parser};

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
                bytes += schema.bytes();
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
    let job = with_parser(shard, move |parser| {
        let (mut decoded, mut bytes, start) = (Decoded::new(), 0, Instant::now());
        for (id, schema) in &schemas {
            let select = |_, bytes: &[u8]| split_prefix(bytes).is_some_and(|one| one.0 == *id);
            let has_budget =
                |bytes| bytes < DECODED_BYTES_MAX && start.elapsed() < DECODING_TIME_MAX;
            if !has_budget(bytes) {
                break;
            }
            let keep = |(offset, part): Place, result: Result<String, String>| {
                if let Ok(text) = result
                    && let Some(place) = decoded.entry(offset).or_default().get_mut(part)
                {
                    bytes += 64 + text.len();
                    *place = Some(text);
                }
                has_budget(bytes)
            };
            // After a failure, the schema's other records are shown as bytes.
            drop(apply(
                parser,
                (Task::Decode, schema),
                (&pieces, limits),
                select,
                keep,
            ));
        }
        Ok(decoded)
    });
    job.await.unwrap_or_default()
}

/// The offset of a record, and 0 for its key or 1 for its value.
type Place = (i64, usize);

/// The offsets of the records whose key (`part` 0) or value (1) begins with the id of this schema,
/// and certainly was not written with it.
///
/// # Errors
/// The parser is not available.
pub async fn unrecognized(
    shard: &Shard,
    (part, id): (usize, i32),
    schema: Bundle,
    pieces: &[Bytes],
) -> Result<Vec<i64>, Failure> {
    let pieces = pieces.to_vec();
    let job = with_parser(shard, move |parser| {
        let mut offsets = Vec::new();
        let select =
            |seen, bytes: &[u8]| seen == part && split_prefix(bytes).is_some_and(|one| one.0 == id);
        let keep = |(offset, _): Place, result: Result<String, String>| {
            offsets.extend(result.is_err().then_some(offset));
            true
        };
        let batches = (&pieces[..], DecompressLimits::default());
        match apply(parser, (Task::Recognize, &schema), batches, select, keep) {
            Err(failure @ Failure::Unavailable(_)) => Err(failure),
            Ok(()) | Err(Failure::Invalid(_) | Failure::Fatal(_)) => Ok(offsets),
        }
    });
    job.await
}

/// Applies a schema to what follows the id in the selected keys and values, while `keep` returns
/// true.
fn apply(
    parser: &dyn Parser,
    (task, schema): (Task, &Bundle),
    (pieces, limits): (&[Bytes], DecompressLimits),
    select: impl Fn(usize, &[u8]) -> bool,
    mut keep: impl FnMut(Place, Result<String, String>) -> bool,
) -> Result<(), Failure> {
    let mut flush = |payloads: &mut Payloads, places: &mut Vec<Place>| -> Result<bool, Failure> {
        while !places.is_empty() {
            let results = parser.apply(task, schema, payloads)?;
            payloads.advance(results.len());
            if !places
                .drain(..results.len())
                .zip(results)
                .all(|(place, one)| keep(place, one))
            {
                return Ok(false);
            }
        }
        Ok(true)
    };
    let (mut payloads, mut places, mut continues) = (Payloads::default(), Vec::new(), Ok(true));
    visit(pieces, limits, |record| {
        for (part, bytes) in [record.key, record.value].into_iter().enumerate() {
            if let Some((_, payload)) = bytes
                .filter(|bytes| select(part, bytes))
                .and_then(split_prefix)
            {
                payloads.push(payload);
                places.push((record.offset, part));
            }
        }
        if payloads.is_full() {
            continues = flush(&mut payloads, &mut places);
        }
        continues == Ok(true)
    });
    if continues? {
        flush(&mut payloads, &mut places)?;
    }
    Ok(())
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
