//! The forwarding of one partition, from the start of a leadership to its end.

use std::rc::Rc;

use daemon_node::partition::Partition;
use daemon_node::readers::start;
use daemon_runtime::remote_waits::ReadSignal;
use daemon_runtime::task;
use mirror::{SourceKind, SourceStart};
use mirror_policy::topic_names::DEAD_LETTER_SUFFIX;
use mirror_state::progress::Claimed;
use storage_policy::readers::{Reader, ReaderKind};
use storage_segments::log_key::LogKey;
use storage_segments::notify::unless;
use tracing::info;

use crate::base::limits::MIRROR_WATCH_PAUSE;
use crate::base::sources::Source;
use crate::base::{names, source_key};
use crate::forward::runner::Runner;
use crate::link::connection::Host;

impl Runner {
    /// Forwards a partition that this shard leads, unless it does so already. One that is left out
    /// for lack of memory keeps its stored progress and its hold.
    pub(crate) fn forward(self: &Rc<Self>, partition: &Rc<Partition>, priority: u8) {
        let reader = Reader::new(ReaderKind::Mirror, &self.config().name);
        let left_out = daemon_node::memory::left_out(self.shard());
        if left_out.contains(&reader, &partition.topic_id().0, partition.index()) {
            return self.sources.stop_one(source_key(partition));
        }
        let Some(source) = self.sources.reserve(source_key(partition), partition) else {
            return;
        };
        let runner = Rc::clone(self);
        task::spawn(async move {
            let turn = runner.claim_turns.reserve(1).await;
            // Boxed, so that the task of an idle partition stays small.
            let taken = Box::pin(runner.take_over(&source, priority)).await;
            drop(turn);
            if taken.is_some() {
                runner.watch(&source).await;
                runner.remove_source(&source);
            }
            runner.sources.release(runner.shard(), source).await;
        });
    }

    async fn take_over(self: &Rc<Self>, source: &Source, priority: u8) -> Option<()> {
        if source.is_deposed() {
            return None;
        }
        let claimed = self.claim(source).await?;
        self.add_source(source, self.start_of(source, claimed, priority)?);
        Some(())
    }

    /// Claims a source, if there are lanes for it before and after.
    pub(crate) async fn claim(self: &Rc<Self>, source: &Source) -> Option<Claimed> {
        if !self.has_room() {
            return None;
        }
        let claimed = source.claim(self.shard(), &self.config().name, None).await;
        claimed.filter(|_| self.has_room())
    }

    pub(crate) fn start_of(
        &self,
        source: &Source,
        claimed: Claimed,
        priority: u8,
    ) -> Option<SourceStart> {
        let (catalog, partition) = (self.shard().catalog(), &source.partition);
        let topic = catalog.topic(partition.topic())?;
        let kind = if claimed.is_downlink {
            SourceKind::Downlink
        } else if partition.topic().ends_with(DEAD_LETTER_SUFFIX) {
            SourceKind::DeadLetters
        } else {
            SourceKind::Clients
        };
        let start = SourceStart {
            topic: partition.topic().to_string(),
            partitions: i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX),
            log_start_offset: partition.first_offset(),
            omitted_end: self.omitted_end(source).unwrap_or(0),
            high_watermark: partition.last_stable_offset(),
            own_offset: source.leadership.own_offset,
            leader_epoch: source.epoch(),
            priority,
            kind,
            progress: claimed.progress,
            marks: claimed.marks,
            replays: claimed.replays,
            receipts: claimed.receipts,
            may_be_outdated: claimed.may_be_outdated,
            sent_by_others: claimed.sent_by_others,
            is_reloaded: self.is_reloaded.get(),
            ..SourceStart::default()
        };
        Some(start.with_epoch_ends(|epoch| source.end_of_epoch(epoch)))
    }

    /// The end of the history that `start = "latest"` has left out, as far as the log still has it.
    fn omitted_end(&self, source: &Source) -> Option<i64> {
        let names = names::load(self.shard());
        let reader = Reader::new(ReaderKind::Mirror, names.first(&self.config().name));
        let key = LogKey {
            topic_id: source.key.topic_id.0,
            partition: source.key.partition,
        };
        let end = start::omitted_end(&self.shard().catalog(), &reader, key);
        let end = end.filter(|_| !source.key.is_retry())?;
        let epoch_end = source.end_of_epoch(end.leader_epoch)?;
        Some(
            end.offset
                .min(epoch_end)
                .min(source.partition.last_stable_offset()),
        )
    }

    pub(crate) fn add_source(self: &Rc<Self>, source: &Source, start: SourceStart) {
        info!(mirror = %self.config().name, partition = ?source.partition, "mirroring partition");
        source.is_active.set(true);
        self.input(|mirror, now| mirror.handle_source(now, source.key, start));
        self.tell_kept_mappings();
    }

    pub(crate) fn remove_source(self: &Rc<Self>, source: &Source) {
        source.is_active.set(false);
        if self
            .shard()
            .catalog()
            .topic_by_id(&source.key.topic_id.0)
            .is_none()
        {
            self.list_unreplayed(source);
        }
        if let Some(position) = self.position(source.key).filter(|_| !source.key.is_retry()) {
            let reader = Reader::new(ReaderKind::Mirror, &self.config().name);
            source.partition.set_position(&reader, position);
        }
        self.input(|mirror, now| mirror.handle_source_removed(now, source.key));
    }

    /// The log start as the lanes need it. If their next record is in neither tier, older objects
    /// must not hide that loss.
    fn start_for_lanes(&self, source: &Source) -> i64 {
        let (partition, first_offset) = (&source.partition, source.partition.first_offset());
        let local_start = partition.first_local_offset();
        let is_lost = |next: i64| next < local_start && partition.last_tiered_offset() < Some(next);
        match first_offset < local_start && self.hold_from(source.key).is_some_and(is_lost) {
            true => local_start,
            false => first_offset,
        }
    }

    /// Tells the mirror how the partition grows, until the leadership ends.
    async fn watch(self: &Rc<Self>, source: &Source) {
        let (partition, mut seen) = (&source.partition, (0, 0));
        while !source.is_deposed() {
            let signal = ReadSignal::new();
            partition.watch(&signal);
            let ends = (self.start_for_lanes(source), partition.last_stable_offset());
            if ends != seen {
                seen = ends;
                let (start, end) = ends;
                self.input(|mirror, now| mirror.handle_source_moved(now, source.key, start, end));
            }
            if unless(source.stop.taken(), signal.raised()).await.is_none() {
                return;
            }
            // Many commits are one input.
            Box::pin(task::sleep(MIRROR_WATCH_PAUSE)).await;
        }
    }
}
