//! How every writer appends: what `daemon_node::append` does, with a report to the model.

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use cluster::{Admission, Conditions, Outcome, Refusal};
use kafka_lite::record_batch::{BatchHeader, BatchView, DecompressLimits};
use storage_journal::flush::Urgency;
use storage_segments::notify::Changes;

use crate::cluster::node::Hosted;
use crate::cluster::scenario::DIRECT_BYTES;
use crate::cluster::world::World;

/// Gets the outcome of an append.
pub(crate) enum Waiter {
    /// After the checks of the event that decided it.
    Deferred(Response),
    /// During that event, as in the daemon, and so in log order with the replica's markers.
    Immediate(Box<dyn FnOnce(Outcome)>),
}

pub(crate) type Response = Box<dyn FnOnce(&World, Outcome)>;

pub(crate) struct Batch {
    /// `None` unless it is idempotent and outside a transaction. The sequence of a transactional
    /// producer restarts with each epoch; the history checks that its batches are stored once.
    pub(crate) producer: Option<usize>,
    pub(crate) sequence: i32,
    /// It is refused if the log has a higher fence.
    pub(crate) fence: Option<u64>,
    /// Keys and values; a tombstone has no value.
    pub(crate) records: Vec<(Option<Bytes>, Option<Bytes>)>,
    pub(crate) bytes: Bytes,
    pub(crate) is_acknowledged: Cell<bool>,
}

impl Batch {
    pub(crate) fn decode(bytes: Bytes) -> Self {
        let (view, mut scratch) = (BatchView::new(&bytes).unwrap(), Vec::new());
        let producer = view.header().producer();
        let idempotent = producer.filter(|_| !view.header().is_transactional());
        let copy = |part: Option<&[u8]>| part.map(Bytes::copy_from_slice);
        let records = view.records(&DecompressLimits::default(), &mut scratch);
        let records = records.unwrap().map(Result::unwrap);
        let records = records
            .map(|one| (copy(one.key), copy(one.value)))
            .collect();
        Self {
            producer: idempotent.map(|one| usize::try_from(one.id).unwrap()),
            sequence: producer.map_or(-1, |one| one.base_sequence),
            fence: None,
            records,
            bytes,
            is_acknowledged: Cell::new(false),
        }
    }

    /// The number of offsets that it takes.
    pub(crate) fn length(&self) -> i64 {
        i64::try_from(self.records.len()).unwrap()
    }
}

impl Hosted {
    /// Appends a batch for which the log has space, unless it is a retry. Returns its base offset
    /// and the index to wait for.
    pub(crate) fn append(
        &self,
        world: &World,
        batch: &Rc<Batch>,
        conditions: Conditions,
    ) -> Result<(i64, u64), Refusal> {
        let replica = &self.replica;
        if batch.fence.is_some_and(|fence| replica.is_fenced(fence)) {
            world.count("fenced batches");
            return Err(Refusal::NotLeader);
        }
        let header = BatchHeader::decode(&batch.bytes).unwrap();
        if let Admission::Duplicate {
            base_offset,
            last_index,
            ..
        } = replica.admit(&header, conditions)?
        {
            world.count("recognised retries");
            return Ok((base_offset, last_index));
        }
        let urgency =
            [Urgency::Steady, Urgency::Within(5), Urgency::Awaited][batch.bytes.len() % 3];
        let appended = replica.append_with(batch.bytes.clone(), urgency)?;
        let mut model = world.models[self.partition].borrow_mut();
        model.handle_appended(appended.base_offset, replica.term(), batch);
        world.count(match batch.bytes.len() >= DIRECT_BYTES {
            true => "direct batches",
            false => "journaled batches",
        });
        Ok((appended.base_offset, appended.last_index))
    }

    /// Calls `then` with the outcome of the entry at `index`.
    pub(crate) fn wait(
        &self,
        index: u64,
        copies: usize,
        then: impl FnOnce(&World, Outcome) + 'static,
    ) {
        let waiting = self.waiting.clone();
        waiting.set(waiting.get() + 1);
        let waiter = move |world: &World, outcome| {
            waiting.set(waiting.get() - 1);
            then(world, outcome);
        };
        let waiter = Waiter::Deferred(Box::new(waiter));
        self.replica.wait(index, copies, waiter);
    }

    pub(crate) async fn outcome(&self, index: u64) -> Outcome {
        let slot = Rc::new((Cell::new(None), Changes::default()));
        let result = slot.clone();
        self.wait(index, 1, move |_, outcome| {
            slot.0.set(Some(outcome));
            slot.1.notify();
        });
        result.1.wait().await;
        result.0.take().unwrap()
    }

    /// Waits for space, appends in `term` if one is named, and waits for the outcome. Returns that
    /// with the base offset.
    pub(crate) async fn commit(
        &self,
        world: &World,
        batch: Batch,
        term: Option<u32>,
    ) -> Result<(i64, Outcome), Refusal> {
        self.replica.check_leadership(term)?;
        let (batch, log) = (Rc::new(batch), self.replica.log());
        log.wait_room(batch.bytes.len())
            .await
            .map_err(Refusal::Log)?;
        let conditions = Conditions {
            term,
            copies: 1,
            is_client: false,
        };
        let (base_offset, index) = self.append(world, &batch, conditions)?;
        let outcome = self.outcome(index).await;
        if outcome == Outcome::Committed {
            let model = world.models[self.partition].borrow();
            model.check_acknowledged(&batch, base_offset);
        }
        Ok((base_offset, outcome))
    }
}

impl World {
    /// Hands the outcomes of the last event to their waiters.
    pub(crate) fn deliver_responses(&self) {
        for (waiter, outcome) in self.responses.take() {
            waiter(self, outcome);
        }
    }
}
