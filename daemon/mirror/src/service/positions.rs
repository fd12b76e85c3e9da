//! The mirrors as readers of partitions.

use std::rc::Rc;

use daemon_config::mirror::MirrorConfig;
use daemon_node::partition::Partition;
use daemon_node::readers::{PositionStore, StoreTask, start};
use daemon_node::shard::Shard;
use daemon_node::site::{exit, routes};
use kafka_lite::catalog::{MIRROR_TOPIC, is_internal};
use kafka_lite::primitive::Uuid;
use mirror_state::SourceKey;
use mirror_state::progress::{Registration, StateKeeper};
use storage_policy::readers::{LocalHold, Position, Reader, ReaderKind, Selection, StoredPosition};
use storage_policy::room::Unmirrored;
use storage_segments::log_key::LogKey;

use super::MirrorService;
use crate::base::{names, source_key, state};
use crate::forward::{selection, undelivered};

fn when_full(config: &MirrorConfig, priority: u8) -> Unmirrored {
    match config.drops_oldest {
        true => Unmirrored::Goes { priority },
        false => Unmirrored::Stays,
    }
}

impl PositionStore for MirrorService {
    fn kind(&self) -> ReaderKind {
        ReaderKind::Mirror
    }

    fn state_topic(&self) -> &'static str {
        MIRROR_TOPIC
    }

    fn selected(&self, shard: &Shard, topic: &str) -> Vec<Selection> {
        let select = |config: &MirrorConfig| {
            let priority = selection::select(shard, config, topic).priority()?;
            let when_full = Some(when_full(config, priority));
            let reader = Reader::new(ReaderKind::Mirror, &config.name);
            Some(Selection { reader, when_full })
        };
        shard.settings().mirrors.iter().filter_map(select).collect()
    }

    fn excludes(&self, shard: &Shard, name: &str, topic: &str) -> bool {
        let settings = shard.settings();
        let mut mirrors = settings.mirrors.iter();
        mirrors.any(|config| config.name == name && config.keeps_local(topic))
    }

    fn load(&self, shard: Rc<Shard>, keys: Vec<LogKey>) -> StoreTask<Vec<StoredPosition>> {
        let names = names::load(&shard);
        Box::pin(state::with_keeper(shard, move |keeper| {
            let names = &names;
            let of_key = |key: LogKey| {
                let (topic_id, partition) = (Uuid(key.topic_id), key.partition);
                let cursors = keeper
                    .positions(SourceKey {
                        topic_id,
                        partition,
                    })
                    .into_iter();
                cursors.map(move |(stored, cursor)| {
                    (
                        key,
                        names.current(&stored).to_owned(),
                        Position::keeping_all(cursor),
                    )
                })
            };
            keys.into_iter().flat_map(of_key).collect()
        }))
    }

    fn forget(&self, shard: Rc<Shard>, name: String, topic_id: [u8; 16]) -> StoreTask<()> {
        Box::pin(async move {
            crate::forward::centre_loss::list_forgotten(&shard, &name, topic_id).await?;
            let record = StateKeeper::registration(&name, Uuid(topic_id), Registration::Forgotten);
            let is_stored = state::write_registration(&shard, record).await;
            is_stored
                .then_some(())
                .ok_or_else(|| "failed to store the change".to_owned())
        })
    }

    fn running(&self, name: &str, partition: &Partition) -> Option<Position> {
        self.forwarders
            .runner(name)?
            .position(source_key(partition))
    }

    fn copies_unchanged(&self, shard: &Rc<Shard>, name: &str, partition: &Partition) -> bool {
        let (topic, names) = (partition.topic(), names::load(shard));
        let reader = Reader::new(ReaderKind::Mirror, names.first(name));
        let omitted = start::omitted_end(&shard.catalog(), &reader, partition.local_log().key());
        let is_transformed = (shard.transforms())
            .is_some_and(|transforms| transforms.transforms_for_mirror(shard, name, topic));
        // A name that no mirror has now may be a former name of this one.
        let (routes, settings) = (routes::current(shard), shard.settings());
        let may_be_own = |known: &str| {
            known == name || settings.mirrors.iter().all(|mirror| mirror.name != known)
        };
        let was_transformed = routes
            .baseline()
            .transforming_mirrors(topic)
            .any(may_be_own);
        !is_transformed
            && !was_transformed
            && exit::mirror_redaction(shard, name, topic).is_empty()
            && omitted.is_none_or(|end| end.offset <= partition.first_offset())
    }

    fn first_awaiting_operator(&self, shard: &Shard, partition: &Partition) -> Option<i64> {
        self.forwarders.first_undelivered(shard, partition)
    }

    fn give_up(&self, shard: Rc<Shard>, reader: Reader, led: Rc<Partition>) -> StoreTask<u64> {
        Box::pin(undelivered::give_up(shard, reader, led))
    }

    /// The dead letters that are being retried, and the records that are a downlink's cursor.
    fn local_holds(&self, shard: &Shard, partition: &Partition) -> Vec<LocalHold> {
        let settings = shard.settings();
        let retried = settings.mirrors.iter().filter_map(|config| {
            let (offset, priority) = self.forwarders.pending_retry(config, partition)?;
            Some((offset, when_full(config, priority)))
        });
        let cursor = self.downlink_cursor(shard, partition);
        let all = retried.chain(cursor.map(|offset| (offset, Unmirrored::Stays)));
        all.map(|(first_offset, when_full)| LocalHold {
            first_offset,
            when_full,
        })
        .collect()
    }
}

impl MirrorService {
    /// First offset that a downlink may have to read after a crash.
    fn downlink_cursor(&self, shard: &Shard, partition: &Partition) -> Option<i64> {
        let topic = Some(partition.topic()).filter(|topic| !is_internal(topic))?;
        let settings = shard.settings();
        let mut brought = settings.mirrors.iter().flat_map(|one| &one.brought);
        brought.find(|topics| topics.centre_of(topic).is_some())?;
        let (key, downlinks) = (source_key(partition), self.downlinks.runners.borrow());
        let held = downlinks.iter().filter_map(|one| one.hold_from(key)).min();
        let is_follower = partition.has_peers() && !partition.is_ready();
        let floor = is_follower.then(|| partition.floor_offset());
        Some(held.or(floor).unwrap_or(0).max(partition.first_offset()))
    }
}
