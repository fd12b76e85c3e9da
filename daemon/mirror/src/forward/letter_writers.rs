//! Who has written the dead letters of a partition. Mirrors, downlinks and bridges share the
//! dead-letter topic of a source, and each is to be blamed only for its own.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::rc::Rc;

use daemon_node::partition::Partition;
use daemon_node::readers::names::Table;
use daemon_node::shard::Shard;
use daemon_runtime::remote_waits::ReadSignal;
use daemon_runtime::task;
use kafka_lite::primitive::Uuid;
use kafka_lite::record_batch::{BatchView, DecompressLimits, Record};
use mirror_policy::topic_names::DEAD_LETTER_SUFFIX;
use mirror_state::dead_letter::LetterWriter;
use mirror_state::origin::incarnation_of;

use crate::base::limits::{
    LETTER_CAUSE_BYTES_MAX, LETTER_CAUSES_MAX, LETTER_RUNS_MAX, MIRROR_STATE_READ_BYTES,
    MIRROR_STATE_RETRY,
};
use crate::base::names;
use crate::forward::Forwarders;

/// The dead-letter topics that this shard leads, by their ids.
#[derive(Default)]
pub(crate) struct LetterWriters(RefCell<BTreeMap<Uuid, Rc<Letters>>>);

#[derive(Default)]
struct Letters {
    /// The first offset that was not examined.
    end_offset: Cell<i64>,
    /// The consecutive letters of each writer, ascending.
    runs: RefCell<VecDeque<(Range<i64>, LetterWriter)>>,
    /// The cause of the last letter of each mirror and bridge, the latest first.
    causes: RefCell<VecDeque<(LetterWriter, String)>>,
}

/// Whether mirrors, downlinks and bridges would write their dead letters to this partition.
pub(crate) fn has_letters(partition: &Partition) -> bool {
    partition.topic().ends_with(DEAD_LETTER_SUFFIX) && partition.index() == 0
}

impl LetterWriters {
    /// Examines the letters of a partition while this shard leads it.
    pub(crate) fn follow(&self, shard: &Rc<Shard>, partition: &Rc<Partition>) {
        let (topic_id, mut all) = (partition.topic_id(), self.0.borrow_mut());
        let Some(leadership) = partition
            .leadership()
            .filter(|_| has_letters(partition) && !all.contains_key(&topic_id))
        else {
            return;
        };
        let letters = Rc::clone(all.entry(topic_id).or_default());
        drop(all);
        let (shard, partition) = (Rc::clone(shard), Rc::clone(partition));
        let incarnation = incarnation_of(&shard.process().identity.cluster_id);
        task::spawn(async move {
            task::select! {
                () = letters.examine(&partition, incarnation) => {}
                () = partition.wait_until_deposed(leadership) => {}
            }
            let forwarders = Forwarders::of(&shard);
            forwarders.letter_writers.0.borrow_mut().remove(&topic_id);
        });
    }

    /// Whether the writers of all committed letters are known.
    pub(crate) fn has_examined(&self, partition: &Partition) -> bool {
        let all = self.0.borrow();
        let letters = all.get(&partition.topic_id());
        let end = letters.map_or(0, |letters| letters.end_offset.get());
        end.max(partition.first_offset()) >= partition.last_stable_offset()
    }

    /// Why the last letter of each mirror and bridge was not delivered, the latest first. A writer
    /// has the name that it had then.
    pub(crate) fn causes(&self, partition: &Partition) -> Vec<(LetterWriter, String)> {
        let all = self.0.borrow();
        let letters = all.get(&partition.topic_id());
        letters.map_or_else(Vec::new, |letters| letters.causes.borrow().clone().into())
    }

    /// All stored offsets of a dead-letter partition, by writer. Those that are not examined yet
    /// count for any mirror. A renamed mirror or bridge has its current name.
    pub(crate) fn runs(
        &self,
        shard: &Shard,
        partition: &Partition,
    ) -> Vec<(Range<i64>, LetterWriter)> {
        let (mirrors, bridges) = (names::load(shard), Table::Bridges.load(&shard.catalog()));
        let (mut runs, mut next) = (Vec::new(), partition.first_offset());
        if let Some(letters) = self.0.borrow().get(&partition.topic_id()) {
            for (run, writer) in letters.runs.borrow().iter() {
                runs.push((next..run.start, LetterWriter::AnyMirror));
                let mut writer = writer.clone();
                match &mut writer {
                    LetterWriter::Mirror(name) => *name = mirrors.current(name).to_owned(),
                    LetterWriter::Bridge(name) => *name = bridges.current(name).to_owned(),
                    LetterWriter::AnyMirror | LetterWriter::Downlink | LetterWriter::Other => {}
                }
                runs.push((next.max(run.start)..run.end, writer));
                next = next.max(run.end);
            }
        }
        runs.push((next..partition.high_watermark(), LetterWriter::AnyMirror));
        runs.retain(|(run, _)| !run.is_empty());
        runs
    }

    /// Counts the letters from `first_offset` on whose writer `is_wanted`. Those that are not
    /// examined yet count too.
    pub(crate) fn count(
        &self,
        shard: &Shard,
        partition: &Partition,
        first_offset: i64,
        is_wanted: impl Fn(&LetterWriter) -> bool,
    ) -> i64 {
        let runs = self.runs(shard, partition).into_iter();
        runs.filter(|(_, writer)| *writer == LetterWriter::AnyMirror || is_wanted(writer))
            .map(|(run, _)| (run.end - run.start.max(first_offset)).max(0))
            .sum()
    }
}

impl Letters {
    async fn examine(&self, partition: &Partition, incarnation: [u8; 8]) {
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
                self.add(&piece, incarnation);
            }
            if self.end_offset.get() <= offsets.start {
                task::sleep(MIRROR_STATE_RETRY).await;
            }
        }
    }

    fn add(&self, piece: &[u8], incarnation: [u8; 8]) {
        let (mut rest, mut scratch) = (piece, Vec::new());
        while let Ok(Some((view, after))) = BatchView::split_first(rest) {
            rest = after;
            let records = view.records(&DecompressLimits::default(), &mut scratch);
            for record in records.into_iter().flatten().map_while(Result::ok) {
                // An offset without a record is nobody's letter.
                self.extend(record.offset, LetterWriter::Other);
                let writer = LetterWriter::of(record.headers, incarnation);
                self.note_cause(&writer, &record);
                self.extend(record.offset.saturating_add(1), writer);
            }
            self.extend(view.header().next_offset(), LetterWriter::Other);
        }
    }

    /// The errors of other writers may quote a record, which must not reach the centre.
    fn note_cause(&self, writer: &LetterWriter, record: &Record<'_>) {
        if matches!(writer, LetterWriter::Downlink | LetterWriter::Other) {
            return;
        }
        // The last header of such a letter is its error.
        let error = record.headers.last().and_then(|header| header.value);
        let error = String::from_utf8_lossy(error.unwrap_or_default());
        let cause = fleet_status::findings::shorten(&error, LETTER_CAUSE_BYTES_MAX);
        let mut causes = self.causes.borrow_mut();
        causes.retain(|(known, _)| known != writer);
        causes.push_front((writer.clone(), cause));
        causes.truncate(LETTER_CAUSES_MAX);
    }

    /// Notes the writer of the offsets below `end` that were not examined yet.
    fn extend(&self, end: i64, writer: LetterWriter) {
        let offsets = self.end_offset.get()..end;
        if offsets.is_empty() {
            return;
        }
        self.end_offset.set(end);
        let mut runs = self.runs.borrow_mut();
        let has_space = runs.len() < LETTER_RUNS_MAX;
        match runs.back_mut() {
            Some((run, last)) if run.end == offsets.start && *last == writer => run.end = end,
            Some(_) | None => runs.extend(has_space.then_some((offsets, writer))),
        }
    }
}
