//! Who has written the dead letters of a partition. Mirrors, downlinks and bridges share the
//! dead-letter topic of a source, and each is to be blamed only for its own.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::rc::Rc;

use kafka_lite::primitive::Uuid;
use kafka_lite::record_batch::{BatchView, DecompressLimits};
use mirror::{DEAD_LETTER_SUFFIX, LetterWriter};
use node::partition::{Partition, ReadSignal};
use node::shard::Shard;
use runtime::task;

use super::MirrorService;
use super::limits::{LETTER_RUNS_MAX, MIRROR_STATE_READ_BYTES, MIRROR_STATE_RETRY};

/// The dead-letter topics that this shard leads, by their ids.
#[derive(Default)]
pub(super) struct LetterWriters(RefCell<BTreeMap<Uuid, Rc<Letters>>>);

#[derive(Default)]
struct Letters {
    /// The first offset that was not examined.
    end_offset: Cell<i64>,
    /// The consecutive letters of each known writer, ascending.
    runs: RefCell<VecDeque<(Range<i64>, LetterWriter)>>,
}

impl LetterWriters {
    /// Examines the letters of a partition while this shard leads it.
    pub(super) fn follow(&self, shard: &Rc<Shard>, partition: &Rc<Partition>) {
        let (topic_id, mut all) = (partition.topic_id(), self.0.borrow_mut());
        let has_letters = partition.topic().ends_with(DEAD_LETTER_SUFFIX) && partition.index() == 0;
        let Some(leadership) = partition
            .leadership()
            .filter(|_| has_letters && !all.contains_key(&topic_id))
        else {
            return;
        };
        let letters = Rc::clone(all.entry(topic_id).or_default());
        drop(all);
        let (shard, partition) = (Rc::clone(shard), Rc::clone(partition));
        task::spawn(async move {
            task::select! {
                () = letters.examine(&partition) => {}
                () = partition.wait_until_deposed(leadership) => {}
            }
            let service = shard.service::<MirrorService>();
            service.letter_writers.0.borrow_mut().remove(&topic_id);
        });
    }

    /// Counts the letters from `first_offset` on that `writer` may have written; `None` is a
    /// downlink. Those that are not examined yet count too.
    pub(super) fn count(
        &self,
        partition: &Partition,
        first_offset: i64,
        writer: Option<&LetterWriter>,
    ) -> i64 {
        let offsets = first_offset.max(partition.first_offset())..partition.high_watermark();
        let mut count = (offsets.end - offsets.start).max(0);
        if let Some(letters) = self.0.borrow().get(&partition.topic_id()) {
            for (run, _) in letters
                .runs
                .borrow()
                .iter()
                .filter(|(_, other)| Some(other) != writer)
            {
                count -= (run.end.min(offsets.end) - run.start.max(offsets.start)).max(0);
            }
        }
        count
    }
}

impl Letters {
    async fn examine(&self, partition: &Partition) {
        loop {
            let signal = ReadSignal::new();
            partition.watch(&signal);
            let log_start = partition.first_offset();
            self.runs
                .borrow_mut()
                .retain(|(run, _)| run.end > log_start);
            let offsets = self.end_offset.get().max(log_start)..partition.last_stable_offset();
            if offsets.is_empty() {
                signal.raised().await;
                continue;
            }
            let read = partition.read_stable(offsets.clone(), MIRROR_STATE_READ_BYTES);
            for piece in read.await.unwrap_or_default() {
                self.add(&piece);
            }
            if self.end_offset.get() <= offsets.start {
                task::sleep(MIRROR_STATE_RETRY).await;
            }
        }
    }

    /// Each batch has one writer, so its first record decides.
    fn add(&self, piece: &[u8]) {
        let (mut rest, mut scratch) = (piece, Vec::new());
        let mut runs = self.runs.borrow_mut();
        while let Ok(Some((view, after))) = BatchView::split_first(rest) {
            let header = view.header();
            let offsets = header.base_offset.max(self.end_offset.get())..header.next_offset();
            self.end_offset.set(offsets.end.max(offsets.start));
            rest = after;
            let records = view.records(&DecompressLimits::default(), &mut scratch);
            let first = records.ok().and_then(|mut records| records.next()?.ok());
            let Some(writer) = first.and_then(|record| LetterWriter::of(record.headers)) else {
                continue;
            };
            let has_space = runs.len() < LETTER_RUNS_MAX;
            match runs.back_mut() {
                Some((run, last)) if run.end == offsets.start && *last == writer => {
                    run.end = run.end.max(offsets.end)
                }
                Some(_) | None => runs.extend(has_space.then_some((offsets, writer))),
            }
        }
    }
}
