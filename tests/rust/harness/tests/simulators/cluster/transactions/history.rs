//! What the committed logs say about each transaction, against which clients and replicas are
//! checked. It replays whole logs, and shares no code with a replica's transaction state.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use kafka_lite::record_batch::{BatchHeader, ControlRecord};

use super::{OFFSETS_PARTITION, offsets};
use crate::cluster::append::Batch;
use crate::cluster::model::{PartitionModel, View, term_at};
use crate::cluster::node::Hosted;
use crate::cluster::world::World;

/// How far a producer has come with the commit of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Intent {
    /// It has not asked for it, or only after it was fenced.
    None,
    Commit,
    /// It was told that the transaction is committed.
    Confirmed,
}

struct Transaction {
    /// A coordinator may grant it again after its end, and then aborts it again.
    may_reopen: bool,
    intent: Intent,
    /// Keeps the addresses in [`History::numbers`] unique.
    sent: Vec<Rc<Batch>>,
    stored_count: usize,
    /// The client, if it has sent an offset in this transaction.
    offset_of: Option<usize>,
    /// What its first marker said.
    is_committed: Option<bool>,
    /// The partitions in which a marker has followed its batches.
    ended_in: BTreeSet<usize>,
}

/// The batches of one producer in one partition, up to the next marker.
#[derive(Debug)]
struct Span {
    producer_id: i64,
    number: usize,
    first_offset: i64,
    /// Of its last record.
    last_offset: i64,
    /// Its offset, and whether it commits.
    marker: Option<(i64, bool)>,
}

#[derive(Clone, Copy)]
enum Content {
    Plain,
    Marker,
    /// A record of the span with this index.
    Transactional(usize),
}

#[derive(Default)]
struct PartitionHistory {
    /// By offset.
    contents: Vec<Content>,
    spans: Vec<Span>,
    /// By producer id, the index of its span without a marker.
    open: BTreeMap<i64, usize>,
}

#[derive(Default)]
pub(crate) struct History {
    transactions: Vec<Transaction>,
    /// The transaction of each batch that was sent and is not stored yet.
    numbers: BTreeMap<*const Batch, usize>,
    partitions: [PartitionHistory; OFFSETS_PARTITION + 1],
}

impl History {
    pub(super) fn begin(&mut self, is_v2: bool) -> usize {
        self.transactions.push(Transaction {
            // A deposed coordinator may give an early grant.
            may_reopen: is_v2,
            intent: Intent::None,
            sent: Vec::new(),
            stored_count: 0,
            offset_of: None,
            is_committed: None,
            ended_in: BTreeSet::new(),
        });
        self.transactions.len() - 1
    }

    pub(super) fn handle_sent(&mut self, number: usize, batch: &Rc<Batch>) {
        self.numbers.insert(Rc::as_ptr(batch), number);
        self.transactions[number].sent.push(batch.clone());
    }

    pub(super) fn handle_offset_sent(&mut self, number: usize, client: usize) {
        self.transactions[number].offset_of = Some(client);
    }

    /// A client's last transaction with an offset that anybody may know to be committed.
    pub(super) fn last_committed_offset(&self, client: usize) -> Option<usize> {
        self.transactions.iter().rposition(|one| {
            one.offset_of == Some(client)
                && (one.intent == Intent::Confirmed || one.is_committed == Some(true))
        })
    }

    /// Whether a commit marker has followed the offset of a client's transaction.
    pub(super) fn is_offset_committed(&self, number: usize, client: usize) -> bool {
        let transaction = &self.transactions[number];
        transaction.offset_of == Some(client)
            && transaction.is_committed == Some(true)
            && transaction.ended_in.contains(&OFFSETS_PARTITION)
    }

    pub(super) fn allow_reopening(&mut self, number: usize) {
        self.transactions[number].may_reopen = true;
    }

    pub(super) fn set_intent(&mut self, number: usize, intent: Intent) {
        self.transactions[number].intent = intent;
    }

    /// Tells the model of the markers that a leader has appended in the last event. They are still
    /// in its append buffer, so a read does not wait.
    pub(crate) fn find_markers(world: &World, hosted: &Hosted, old: &View, new: &View) {
        let Some(leadership) = hosted.replica.leadership() else {
            return;
        };
        let is_same = old.is_ready && old.term == new.term;
        let mut offset = leadership
            .own_offset
            .max(if is_same { old.log_end } else { 0 });
        let mut model = world.models[hosted.partition].borrow_mut();
        while offset < new.log_end {
            if model.proposed_length(offset, new.term).is_none() {
                let read = pin!(hosted.replica.log().read(offset, offset + 1, 1, true));
                let Poll::Ready(Ok(pieces)) = read.poll(&mut Context::from_waker(Waker::noop()))
                else {
                    panic!("[transactions] {hosted:?}: the marker at {offset} is not in memory");
                };
                let marker = Batch::decode(pieces.concat().into());
                model.handle_appended(offset, new.term, &Rc::new(marker));
            }
            offset += model.proposed_length(offset, new.term).unwrap();
        }
    }

    /// Replays what was committed since the last call.
    pub(crate) fn follow(&mut self, model: &PartitionModel) {
        let partition = model.number;
        while let Some(record) = model
            .committed
            .get(self.partitions[partition].contents.len())
        {
            let offset = i64::try_from(self.partitions[partition].contents.len()).unwrap();
            let (batch, header) = (
                &record.batch,
                BatchHeader::decode(&record.batch.bytes).unwrap(),
            );
            let content = if let Some(control) = ControlRecord::decode(&batch.bytes) {
                self.end((partition, offset), header.producer_id, control.is_commit);
                Content::Marker
            } else if header.is_transactional() {
                self.store((partition, offset), header.producer_id, batch)
            } else {
                Content::Plain
            };
            let contents = std::iter::repeat_n(content, batch.records.len());
            self.partitions[partition].contents.extend(contents);
        }
    }

    fn store(&mut self, (partition, offset): (usize, i64), id: i64, batch: &Rc<Batch>) -> Content {
        let place = format!("p{partition} offset {offset}");
        let number = if partition == OFFSETS_PARTITION {
            // The group coordinator builds these batches, one for each retry.
            offsets::transaction_of(batch)
        } else if let Some(number) = self.numbers.remove(&Rc::as_ptr(batch)) {
            self.transactions[number].stored_count += 1;
            number
        } else {
            panic!("[duplicate] {place}: the batch was stored before");
        };
        let (transaction, history) = (&self.transactions[number], &mut self.partitions[partition]);
        assert!(
            transaction.may_reopen || !transaction.ended_in.contains(&partition),
            "[late batch] {place}: transaction {number} has ended there"
        );
        let index = *history.open.entry(id).or_insert_with(|| {
            history.spans.push(Span {
                producer_id: id,
                number,
                first_offset: offset,
                last_offset: offset,
                marker: None,
            });
            history.spans.len() - 1
        });
        let span = &mut history.spans[index];
        span.last_offset = offset + batch.length() - 1;
        assert!(
            span.number == number,
            "[atomicity] {place}: transaction {number} joins {span:?}"
        );
        Content::Transactional(index)
    }

    fn end(&mut self, (partition, offset): (usize, i64), producer_id: i64, is_commit: bool) {
        let history = &mut self.partitions[partition];
        let Some(index) = history.open.remove(&producer_id) else {
            return;
        };
        let span = &mut history.spans[index];
        span.marker = Some((offset, is_commit));
        let transaction = &mut self.transactions[span.number];
        transaction.ended_in.insert(partition);
        let first = *transaction.is_committed.get_or_insert(is_commit);
        let is_allowed = match transaction.intent {
            Intent::None => !is_commit,
            Intent::Commit => true,
            Intent::Confirmed => is_commit,
        };
        assert!(
            is_allowed && first == is_commit,
            "[atomicity] p{partition}: {span:?}; intent {:?}, first marker commits: {first}",
            transaction.intent
        );
    }

    /// Whether a stable reader may get the record at a committed offset.
    pub(crate) fn is_visible(&self, partition: usize, offset: i64) -> bool {
        let history = &self.partitions[partition];
        match history.contents[usize::try_from(offset).unwrap()] {
            Content::Plain => true,
            Content::Marker => false,
            Content::Transactional(index) => history.spans[index].marker.is_some_and(|one| one.1),
        }
    }

    pub(super) fn is_stable(&self) -> bool {
        self.partitions.iter().all(|one| one.open.is_empty())
    }

    /// What a producer was told is committed is so, and a committed transaction is whole.
    pub(super) fn check_final(&self) {
        for (number, transaction) in self.transactions.iter().enumerate() {
            let is_committed = transaction.is_committed == Some(true);
            assert!(
                is_committed || transaction.intent != Intent::Confirmed,
                "[atomicity] transaction {number} was confirmed, and is aborted"
            );
            assert!(
                !is_committed || transaction.stored_count == transaction.sent.len(),
                "[atomicity] transaction {number} is committed without some batches"
            );
        }
    }

    /// Compares a replica's last stable offset and open transactions with the replay.
    pub(crate) fn check_replica(&self, model: &PartitionModel, hosted: &Hosted, view: &View) {
        let (history, log) = (&self.partitions[hosted.partition], hosted.replica.log());
        let open_at = |end: i64| {
            let begun = history
                .spans
                .iter()
                .filter(move |one| one.first_offset < end);
            begun.filter(move |one| one.marker.is_none_or(|(offset, _)| offset >= end))
        };
        // A transaction whose records are all deleted may be forgotten.
        let first_retained = |span: &Span, end: i64| {
            let offsets = span.first_offset.max(view.log_start)..end.min(span.last_offset + 1);
            offsets.into_iter().find(|offset| {
                let is_own = |index: usize| history.spans[index].first_offset == span.first_offset;
                let content = history.contents[usize::try_from(*offset).unwrap()];
                matches!(content, Content::Transactional(index) if is_own(index))
            })
        };
        if view.is_ready {
            let (end, found) = (view.high_watermark, hosted.replica.last_stable_offset());
            let lowest = open_at(end).map(|span| span.first_offset).min();
            let highest = open_at(end)
                .filter_map(|one| first_retained(one, end))
                .min();
            let expected = lowest.unwrap_or(end)..=highest.unwrap_or(end);
            assert!(
                expected.contains(&found),
                "[stable offset] {hosted:?} has {found} instead of {expected:?}: {view}"
            );
        }
        let (end, last) = (view.log_end, model.record_at(view.log_end - 1));
        if last.is_none_or(|last| term_at(log, end - 1) != Some(last.term)) {
            return;
        }
        let mut found: BTreeSet<i64> = (log.open_transactions().iter())
            .map(|one| one.producer_id)
            .collect();
        for span in open_at(end) {
            // A copy may already count a transaction as committed whose marker follows its end.
            let is_copied = view.generation > 0 && span.marker.is_some_and(|one| one.1);
            assert!(
                found.remove(&span.producer_id) || is_copied || first_retained(span, end).is_none(),
                "[transaction state] {hosted:?} lacks {span:?}: {view}"
            );
        }
        assert!(
            found.is_empty(),
            "[transaction state] {hosted:?} has {found:?} open: {view}"
        );
    }
}
