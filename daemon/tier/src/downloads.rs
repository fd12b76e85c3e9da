//! Downloads for readers, and searches by time.

use std::rc::Rc;

use daemon_node::partition::Partition;
use daemon_node::shard::Shard;
use daemon_node::shard::service::TimeSearch;
use kafka_lite::primitive::Uuid;
use kafka_lite::record_batch::TimestampedOffset;
use storage_segments::disk::Clock;
use tier::extent::Extent;
use tier::key::LogId;
use tier::reader::Reader;
use tier::{State, TierError};

use crate::limits::{DOWNLOAD_BYTES_MAX, DOWNLOAD_TICK, WARNING_INTERVAL};
use crate::store::{ShardStore, request_bytes_max};
use crate::{TierService, log_id, site};

/// Carries out the cache's downloads, one at a time, for ever.
pub(crate) async fn run(shard: Rc<Shard>) {
    let service = shard.service::<TierService>();
    let bytes_max = request_bytes_max(&shard).min(DOWNLOAD_BYTES_MAX);
    loop {
        let next = service
            .cache
            .borrow_mut()
            .poll_download(shard.clock().now(), bytes_max);
        let Some(download) = next else {
            service.cache.borrow_mut().free_idle(shard.clock().now());
            let is_used = service.cache.borrow().used_bytes() > 0;
            service
                .download_wanted
                .wait_at_most(is_used.then_some(DOWNLOAD_TICK))
                .await;
            continue;
        };
        let (log, offset) = download.position;
        let partition = shard
            .state()
            .partitions()
            .get(Uuid(log.topic_id), log.partition);
        let result = match &partition {
            Some(partition) => extent(&shard, partition, (log, offset), download.bytes_max).await,
            None => Err(deleted()),
        };
        let now = shard.clock().now();
        let failure = result.as_ref().err().filter(|error| **error != deleted());
        if let Some(error) = failure {
            service.warn("download", partition.as_deref(), error);
        }
        if let Some(led) = service.led(log) {
            let failure = failure.filter(|error| !error.is_data_loss());
            led.download_error
                .replace(failure.map(|error| (now + WARNING_INTERVAL, error.clone())));
        }
        service
            .cache
            .borrow_mut()
            .handle_downloaded(now, download.position, result);
        if let Some(partition) = partition {
            partition.wake_readers();
        }
    }
}

fn deleted() -> TierError {
    TierError::Local("the records were deleted meanwhile".to_owned())
}

fn reader<'a>(
    shard: &'a Shard,
    store: &'a ShardStore,
    log: LogId,
) -> Result<Reader<'a, ShardStore>, TierError> {
    Ok(Reader {
        store,
        footers: &shard.service::<TierService>().footers,
        prefix: site::stored(shard)?.1.log(log),
    })
}

async fn extent(
    shard: &Rc<Shard>,
    partition: &Partition,
    (log, offset): (LogId, i64),
    bytes_max: usize,
) -> Result<Extent, TierError> {
    let is_live = |state: &State| {
        state.series == log.series && (state.log_start..state.end_offset()).contains(&offset)
    };
    let live = || {
        partition
            .tier_state()
            .filter(is_live)
            .filter(|_| !partition.is_deleted())
    };
    let head = live().and_then(|state| state.head).ok_or_else(deleted)?;
    let store = ShardStore::foreground(shard);
    let reader = reader(shard, &store, log)?;
    let result = crate::lost::extent((shard, partition), &reader, (head, offset), bytes_max).await;
    result.map_err(|error| live().map_or_else(deleted, |_| error))
}

/// Searches the objects of a partition whose state is `state`.
pub(crate) async fn search(
    shard: Rc<Shard>,
    partition: Rc<Partition>,
    state: State,
    search: TimeSearch,
) -> Result<Option<(TimestampedOffset, i32)>, TierError> {
    let Some(head) = state.head.filter(|_| state.has_records()) else {
        return Ok(None);
    };
    let (store, log) = (
        ShardStore::foreground(&shard),
        log_id(&partition, state.series),
    );
    let reader = reader(&shard, &store, log)?;
    let offsets = state.log_start..partition.local_start_offset();
    let local_start = offsets.end;
    let skip = async |unreadable: &tier::loss::Unreadable| {
        crate::lost::record((&shard, &partition), &reader, unreadable, local_start).await
    };
    let found = match search {
        TimeSearch::At(timestamp) => {
            reader
                .offset_for_timestamp(head, offsets, timestamp, &skip)
                .await
        }
        TimeSearch::Max => reader.max_timestamp(head, state.log_start, &skip).await,
    };
    match found {
        Err(_) if partition.first_offset() > state.log_start => Err(deleted()),
        Err(error) => {
            let service = shard.service::<TierService>();
            service.warn("search by time", Some(&partition), &error);
            Err(error)
        }
        Ok(found) => Ok(found),
    }
}
