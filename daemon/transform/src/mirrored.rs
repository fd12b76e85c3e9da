//! Transforms on a mirror: its reads of a source partition return the chain's records.
//!
//! The batches keep the offsets of the source, with gaps, so the mirror treats them like a
//! compacted log: its cursor, intents and origin headers mean what they always do.
//!
//! Each member of a chain has its own cache, from which the next one reads. So a member that stops
//! in the middle of its input does not make an earlier one see a record twice.

use std::rc::Rc;

use bytes::Bytes;
use daemon_node::partition::Partition;
use daemon_node::shard::Shard;
use daemon_node::shard::service::{MirrorRead, Reading};
use daemon_node::site::exit;
use storage_policy::losses::{Cause, Recipient, RecipientKind};
use storage_segments::disk::Clock;
use transform::chain::combined_id;
use transform::delivery::{Source, Stream};
use transform::limits::PASS_TIME;
use transform::mirror_cache::{PartitionKey, Transformed, Upstream};
use transform::redaction::DEAD_LETTER_SUFFIX;
use transform::{Builtin, Pass, Processor};

use super::chains::Chain;
use super::lane::{pass_options, read_pass, source, wait_for_input};
use super::limits::BACKOFF;
use super::running::Running;
use super::{TransformService, writer};

/// Says so if the mirror that a transform names is not configured.
pub(super) fn missing_mirror(shard: &Shard, running: &Running) -> Option<String> {
    let (name, mirror) = (running.name(), running.definition().mirror.as_ref()?);
    let settings = shard.settings();
    let mut configured = settings.mirrors.iter();
    configured.all(|one| one.name != *mirror).then(|| {
        format!(
            "transform {name} is for the mirror {mirror}, which is not configured; deploy it again \
             or delete it"
        )
    })
}

/// The first read of a new leader, which may have missed a deployment.
pub(super) fn read_when_confirmed(shard: &Rc<Shard>, read: &MirrorRead<'_>) -> Reading {
    let (shard, partition) = (Rc::clone(shard), Rc::clone(read.partition));
    let (mirror, range) = (read.mirror.to_owned(), read.range.clone());
    let (bytes_max, acknowledged_offset) = (read.bytes_max, read.acknowledged_offset);
    let is_retry = read.is_retry;
    let is_optional = read.is_optional;
    Box::pin(async move {
        let (service, now) = (shard.service::<TransformService>(), shard.clock().now());
        let confirmed = service
            .takeovers
            .confirm(&shard, &partition, now + BACKOFF.1);
        confirmed.await.map_err(str::to_owned)?;
        if !partition.is_ready() {
            return Err("this node no longer leads it".to_owned());
        }
        let read = MirrorRead {
            mirror: &mirror,
            partition: &partition,
            range: range.clone(),
            bytes_max,
            acknowledged_offset,
            is_optional,
            is_retry,
        };
        if let Some(transformed) = service.read_transformed(&shard, &read) {
            return transformed.await;
        }
        let stored = partition.read_stable(range.clone(), bytes_max).await;
        let stored = stored.map_err(|error| error.to_string())?;
        let reader = Recipient::new(RecipientKind::Mirror, &mirror);
        exit::release(&shard, reader, (&partition, range), stored).await
    })
}

pub(super) fn read(shard: &Rc<Shard>, chain: Chain, read: &MirrorRead<'_>) -> Reading {
    let shard = Rc::clone(shard);
    let (partition, range, bytes_max) = (
        Rc::clone(read.partition),
        read.range.clone(),
        read.bytes_max,
    );
    let key = (partition.topic_id(), partition.index());
    let (is_optional, mirror) = (read.is_optional, read.mirror.to_owned());
    for running in chain.iter() {
        let mut cache = running.cache.borrow_mut();
        cache.release(key, read.acknowledged_offset);
    }
    Box::pin(async move {
        let began = shard.clock().now();
        for running in chain.iter() {
            // Not for long: the read holds one of the mirror's few slots.
            let loaded = running.wait_until_loaded(&shard, began + BACKOFF.1).await;
            loaded.map_err(|reason| failed(running, &reason))?;
        }
        let redaction = exit::mirror_redaction(&shard, &mirror, partition.topic()).id();
        let (mut pieces, mut offset, mut bytes) = (Vec::new(), range.start, 0);
        while offset < range.end {
            if is_optional && would_evict((redaction, &chain), key, offset) {
                break;
            }
            let next = next_piece(&shard, (redaction, &chain), &partition, (offset, range.end));
            let (piece, end_offset) = next.await?;
            (offset, bytes) = (end_offset, bytes + piece.len());
            pieces.push(piece);
            let is_late = shard.clock().now() > began + PASS_TIME
                || partition.needs_download(offset..range.end.min(offset + 1));
            if bytes >= bytes_max >> 1 || is_late {
                break;
            }
            shard.yield_now().await;
        }
        Ok(pieces)
    })
}

fn failed(running: &Running, reason: &str) -> String {
    format!("transform {}: {reason}", running.name())
}

/// What records pass in this order: the redaction of the read, by its id, and members of a chain.
type Stages<'a> = (Option<u64>, &'a [Rc<Running>]);

fn upstream_of((redaction, members): Stages<'_>) -> Upstream {
    let members = members.iter().map(|running| running.log_id);
    combined_id(redaction.into_iter().chain(members))
}

/// The mirror of a transform, as the loss list names it.
fn recipient(running: &Running) -> Recipient {
    let mirror = running.definition().mirror.as_deref();
    Recipient::new(RecipientKind::Mirror, mirror.unwrap_or_default())
}

/// Lists what a `redact` rejects, like the redaction of a read does.
fn list_rejections(running: &Running, partition: &Partition, pass: &Pass) {
    if running.definition().builtin == Some(Builtin::Redact) {
        for offset in pass.rejections().map(|rejection| rejection.record.offset) {
            partition.record_loss(recipient(running), offset..offset + 1, Cause::Rejected);
        }
    }
}

/// Transformed batches, and the offset after them.
type Piece = (Bytes, i64);

async fn decompress(shard: &Shard, result: Transformed) -> Result<Piece, String> {
    let end_offset = result.end_offset();
    let work_bytes = result.batch_bytes();
    let batches = shard
        .helper()
        .compute(work_bytes, || result.batches())
        .await;
    Ok((batches.map_err(|error| error.to_string())?, end_offset))
}

/// Whether the chain has yet to transform `offset`, and has little space for the result.
fn would_evict((redaction, chain): Stages<'_>, key: PartitionKey, offset: i64) -> bool {
    let Some((last, earlier)) = chain.split_last() else {
        return false;
    };
    let upstream = upstream_of((redaction, earlier));
    let cache = last.cache.borrow();
    cache.is_nearly_full(key) && cache.get(key, upstream, offset).is_none()
}

/// What the whole chain has made of the batches that contain `offset`.
async fn next_piece(
    shard: &Rc<Shard>,
    (redaction, chain): Stages<'_>,
    partition: &Partition,
    (offset, end): (i64, i64),
) -> Result<Piece, String> {
    let key = (partition.topic_id(), partition.index());
    let upstream = |index| upstream_of((redaction, chain.split_at(index).0));
    let cached = chain.iter().enumerate().rev().find_map(|(index, running)| {
        let piece = running.cache.borrow().get(key, upstream(index), offset)?;
        Some((index + 1, Some(piece)))
    });
    let (done_count, mut piece) = cached.unwrap_or_default();
    for (index, running) in chain.iter().enumerate().skip(done_count) {
        let input = (upstream(index), piece);
        let output = transform(shard, running, partition, input, (offset, end)).await;
        piece = Some(output.map_err(|reason| failed(running, &reason))?);
    }
    decompress(shard, piece.ok_or("the chain has no transform")?).await
}

/// Runs one member on the piece of the previous one, or else on the stored records.
async fn transform(
    shard: &Rc<Shard>,
    running: &Running,
    partition: &Partition,
    (upstream, input): (Upstream, Option<Transformed>),
    (offset, end): (i64, i64),
) -> Result<Transformed, String> {
    let key = (partition.topic_id(), partition.index());
    if input.is_none() {
        wait_for_input(partition, offset).await?;
    }
    let lock = running.lock().await;
    if let Some(cached) = running.cache.borrow().get(key, upstream, offset) {
        return Ok(cached);
    }
    let mut pass = match input {
        None => read_pass(shard, recipient(running), partition, (offset, end)).await?,
        Some(input) => {
            let (batches, input_end) = decompress(shard, input).await?;
            let range = offset..input_end.min(end);
            Pass::over_outputs(vec![batches], range, pass_options(shard))
        }
    };
    pass.set_partition(partition.index());
    running.with_processor(|processor| running.cache.borrow().begin(key, offset, processor));
    let result = running.run(shard, &lock, &mut pass, || !running.may_run());
    let result = result.await.ok_or("it was stopped")?;
    if pass.range().is_empty() {
        result.map_err(|error| error.to_string())?;
        return Err(format!("the partition has no batch at offset {offset}"));
    }
    list_rejections(running, partition, &pass);
    let source = Source {
        // Another module may fail on records that this one has passed.
        id: running.deployment.id ^ running.deployment.module.prefix(),
        ..source(shard, running, partition)
    };
    let (producer_id, letters) = (
        source.producer_id(Stream::Rejected),
        source.dead_letters(&pass),
    );
    let (definition, topic) = (running.definition(), &**partition.topic());
    // Copies must not change a module's state, and it would reject its own letters again for ever.
    let is_inherited_module = definition.builtin.is_none() && definition.input_topic != topic;
    let sent = match is_inherited_module && topic.ends_with(DEAD_LETTER_SUFFIX) {
        true => Ok(()),
        false => writer::send_letters(shard, running, partition, producer_id, &letters).await,
    };
    let generation = running.with_processor(|processor| processor.generation());
    let result = sent.and_then(|()| Transformed::new(&pass).map_err(|error| error.to_string()));
    if result.is_err() || is_inherited_module {
        running.with_processor(Processor::reset);
    }
    let result = result?;
    let work_bytes = result.batch_bytes();
    let result = shard
        .helper()
        .compute(work_bytes, || result.compress())
        .await;
    let mut cache = running.cache.borrow_mut();
    cache.insert(key, upstream, result.clone(), generation.unwrap_or(0));
    Ok(result)
}
