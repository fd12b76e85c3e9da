//! What the world outside knows of the logs, and the comparison with what a start finds.
//!
//! Rules             1. every acknowledged record from the log start on is there, at its offset,
//!                   byte for byte; a compacted log has at least the latest of each key.
//!                   2. what else is there continues that, and was appended at exactly that offset.
//!                   3. what a start shows has been made durable by it.
//!                   4. a resend of an acknowledged batch among the last five that the producer of
//!                   the log sent is known.
//!                   5. of a log with `flush.messages` above 1 fewer acknowledged records than that
//!                   may be gone, and only from its end.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use kafka_lite::producer::ProducerCheck;
use kafka_lite::record_batch::{BatchHeader, BatchView, field};
use storage_segments::log_key::LogKey;

use crate::histories::SimLog;
use crate::histories::history::{COMPACTED_LOG, FLUSH_MESSAGES, LOGS, UNFLUSHED_LOG};

/// All logs by their numbers.
#[derive(Debug)]
pub(crate) struct Model {
    pub(crate) logs: [RefCell<Known>; LOGS],
    /// A life ended without an orderly stop.
    pub(crate) was_cut_off: Cell<bool>,
    /// Logs whose deletion was confirmed.
    deleted: RefCell<Vec<LogKey>>,
}

impl Model {
    pub(crate) fn note_deleted(&self, key: LogKey) {
        self.deleted.borrow_mut().push(key);
    }

    /// No resend needs to be known.
    pub(crate) fn forget_producers(&self) {
        for log in &self.logs {
            log.borrow_mut().sent.clear();
        }
    }

    pub(crate) fn is_deleted(&self, key: LogKey) -> bool {
        self.deleted.borrow().contains(&key)
    }
}

impl Default for Model {
    fn default() -> Self {
        Self {
            logs: std::array::from_fn(|number| RefCell::new(Known::new(number, 0))),
            was_cut_off: Cell::new(false),
            deleted: RefCell::default(),
        }
    }
}

/// One log.
#[derive(Clone)]
pub(crate) struct Known {
    number: usize,
    /// How many times the topic was made.
    pub(crate) generation: u8,
    /// As they were sent, by the offset that they got.
    batches: BTreeMap<i64, Bytes>,
    /// The last batches that were sent, oldest first: offset, and the batch unless it was lost.
    sent: Vec<(i64, Option<Bytes>)>,
    /// Anything of the log is durable.
    pub(crate) is_there: bool,
    /// Exclusive end of what was acknowledged.
    pub(crate) acknowledged_end: i64,
    /// Below it nothing is cut any more: somebody has relied on it.
    pub(crate) committed_end: i64,
    /// The log start that was confirmed, and the one that was asked for.
    pub(crate) start: (i64, i64),
    /// Where a cut is under way.
    pub(crate) cut: i64,
    /// Offset after an index, for the events of this life.
    pub(crate) end_of_index: BTreeMap<u64, i64>,
    /// Raft goes on in a new term: entries of the last one are gone.
    pub(crate) needs_term: bool,
    pub(crate) term: u32,
}

impl fmt::Debug for Known {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sent: Vec<&i64> = self.batches.keys().collect();
        write!(
            formatter,
            "acknowledged {:?}..{}, cut {}, term {}, sent {sent:?}",
            self.start, self.acknowledged_end, self.cut, self.term
        )
    }
}

impl Known {
    pub(crate) fn new(number: usize, generation: u8) -> Self {
        Self {
            number,
            generation,
            batches: BTreeMap::new(),
            sent: Vec::new(),
            is_there: false,
            acknowledged_end: 0,
            committed_end: 0,
            start: (0, 0),
            cut: i64::MAX,
            end_of_index: BTreeMap::new(),
            needs_term: true,
            term: 0,
        }
    }

    pub(crate) fn key(&self) -> LogKey {
        let number = u8::try_from(self.number).expect("few logs");
        LogKey {
            topic_id: [number * 60 + self.generation; 16],
            partition: i32::from(number),
        }
    }

    pub(crate) fn note_sent(&mut self, offset: i64, batch: Bytes) {
        self.sent.push((offset, Some(batch.clone())));
        if self.sent.len() > 5 {
            self.sent.remove(0);
        }
        self.batches.insert(offset, batch);
    }

    /// The batch that holds `offset` begins there.
    pub(crate) fn batch_start(&self, offset: i64) -> i64 {
        let before = self.batches.range(..=offset).next_back();
        before.map_or(offset, |(base, _)| *base)
    }

    /// What lies at `end` and behind it is gone.
    pub(crate) fn cut(&mut self, end: i64) {
        let gone = self.batches.split_off(&end);
        self.needs_term |= !gone.is_empty();
        for (offset, batch) in &mut self.sent {
            if *offset >= end {
                *batch = None;
            }
        }
        self.acknowledged_end = self.acknowledged_end.min(end);
        self.cut = i64::MAX;
    }

    /// Compares with the log that a start has found, and goes on from that.
    pub(crate) async fn compare(&mut self, log: Option<&SimLog>) {
        self.end_of_index.clear();
        let Some(log) = log else {
            assert!(!self.is_there, "log {} is gone", self.number);
            *self = Self::new(self.number, self.generation);
            return;
        };
        let (start, end) = (log.log_start_offset(), log.log_end_offset());
        let known = format!("log {}, found {start}..{end}: {self:?}", self.number);
        assert!(
            (self.start.0..=self.start.1).contains(&start),
            "start of {known}"
        );
        assert!(log.hard_state().0 >= self.term, "term of {known}");
        let may_lose = match self.number {
            UNFLUSHED_LOG => i64::try_from(FLUSH_MESSAGES).expect("small") - 1,
            _ => 0,
        };
        let must_have = self.acknowledged_end.min(self.cut) - may_lose;
        assert!(end >= must_have.max(start), "end of {known}");
        self.compare_records(log).await;
        self.cut(end);
        self.start = (start, start);
        self.acknowledged_end = end;
        self.is_there = true;
        self.check_resends(log);
    }

    /// Reads the log from its start to its end.
    pub(crate) async fn compare_records(&self, log: &SimLog) {
        let (start, end) = (log.log_start_offset(), log.log_end_offset());
        let mut next = start;
        let mut found = BTreeMap::new();
        while next < end {
            let read = log.read(next, end, 20_000, true).await;
            let place = format!("log {} at {next} of {start}..{end}", self.number);
            let bytes = read
                .unwrap_or_else(|error| panic!("{place}: {error}"))
                .concat();
            assert!(!bytes.is_empty(), "{place}: nothing");
            let mut rest = bytes.as_slice();
            while let Some((view, after)) = BatchView::split_first(rest).expect("whole batches") {
                view.check_crc().expect("the CRC holds");
                let header = view.header();
                assert!(header.next_offset() > next, "{place}: {header:?}");
                self.compare_batch(&view, next, next == start, &place);
                if self.number == COMPACTED_LOG {
                    found.extend(records(header.base_offset, &view));
                }
                next = header.next_offset();
                rest = after;
            }
        }
        if self.number == COMPACTED_LOG {
            self.check_latest(&found, (start, end));
        } else {
            assert_eq!(
                next,
                end.max(start),
                "log {}: {:?}",
                self.number,
                self.batches.keys()
            );
        }
    }

    /// A batch of a log that is not compacted is what was sent; the first may begin before the
    /// log start.
    fn compare_batch(&self, view: &BatchView<'_>, next: i64, is_first: bool, place: &str) {
        if self.number == COMPACTED_LOG {
            return;
        }
        let base = view.header().base_offset;
        assert!(
            base == next || is_first && base < next,
            "{place}: a batch at {base}"
        );
        let Some(sent) = self.batches.get(&base) else {
            panic!(
                "{place}: nothing was appended at {base}: {:?}",
                self.batches.keys()
            );
        };
        let is_same = sent[field::MAGIC.start..] == view.bytes()[field::MAGIC.start..];
        assert!(is_same, "{place}: other records at {base}");
    }

    /// The records of a compacted log were appended where they are, and none is missing that is the
    /// latest of its key.
    fn check_latest(&self, found: &BTreeMap<i64, Bytes>, (start, end): (i64, i64)) {
        let sent: BTreeMap<i64, Bytes> = self
            .batches
            .iter()
            .flat_map(|(base, batch)| records(*base, &BatchView::new(batch).expect("a batch")))
            .collect();
        for (offset, record) in found {
            let sent = sent.get(offset);
            assert_eq!(
                sent,
                Some(record),
                "log {}: record at {offset}",
                self.number
            );
        }
        let latest: BTreeMap<u8, i64> = sent
            .range(start..end.max(start))
            .map(|(offset, record)| (record[0], *offset))
            .collect();
        for (key, offset) in latest {
            let number = self.number;
            assert!(
                found.contains_key(&offset),
                "log {number}: key {key} at {offset} is gone"
            );
        }
    }

    /// A batch that was answered is known when the producer sends it again.
    fn check_resends(&self, log: &SimLog) {
        for (base_offset, batch) in &self.sent {
            let Some(batch) = batch else { continue };
            let header = BatchHeader::decode(batch).expect("a batch");
            let known = ProducerCheck::Duplicate {
                base_offset: *base_offset,
                last_offset: base_offset + i64::from(header.last_offset_delta),
                log_append_time: None,
            };
            let found = log.check_producer(&header);
            assert_eq!(
                found, known,
                "log {}: {base_offset} sent again",
                self.number
            );
        }
    }
}

/// Key and value of each record by its offset.
fn records(base_offset: i64, batch: &BatchView<'_>) -> Vec<(i64, Bytes)> {
    let mut scratch = Vec::new();
    let records = batch
        .records(&Default::default(), &mut scratch)
        .expect("records");
    let records = records.map(|record| {
        let record = record.expect("a record");
        let parts = [record.key, record.value].map(Option::unwrap_or_default);
        (
            base_offset + i64::from(record.offset_delta),
            Bytes::from(parts.concat()),
        )
    });
    records.collect()
}
