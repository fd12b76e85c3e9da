//! Appends that wait for space or for the compute thread, in the order of arrival.
//!
//! Each holds its frame, whose memory the connection no longer counts when the client has been told
//! that its time is over; it sends the batch again then. So they have a budget of their own, and
//! what does not fit is refused at once. Messages of MQTT clients are counted until they have their
//! answer: they wait in any case, but not for a disk that stays full. The broker's own records
//! always wait.

use std::collections::VecDeque;
use std::rc::Rc;

use backpressure::memory_budget::Reservation;
use bytes::Bytes;
use daemon_node_base::append::{AppendFault, AppendObserver, AppendRequest, Author};
use daemon_node_base::limits::MQTT_ROOM_PATIENCE;
use daemon_runtime::task;
use kafka_lite::record_batch::ProduceFault;

use super::Partition;
use super::codec::Prepared;
use crate::refusals;

/// An append and who hears of it.
pub(super) struct QueuedAppend {
    pub(super) request: AppendRequest,
    /// Space that the batch needs in the log: its own size, until recompression has shown another.
    pub(super) stored_bytes: usize,
    pub(super) observer: Rc<dyn AppendObserver>,
    pub(super) place: usize,
}

/// One that waits, with its memory.
pub(super) struct WaitingAppend {
    append: QueuedAppend,
    _memory: Option<Reservation>,
}

impl Partition {
    /// Whether new records wait to be appended.
    pub fn has_queued_appends(&self) -> bool {
        !self.queue.borrow().is_empty()
    }

    /// Puts the append after those that wait; the first one starts the task that drains them.
    pub(super) fn enqueue(self: &Rc<Self>, mut append: QueuedAppend) {
        let size_bytes = u64::try_from(append.request.batch.len()).unwrap_or(u64::MAX);
        let memory = self.waiting_appends.try_reserve(size_bytes);
        if memory.is_none() && append.request.author == Author::Producer {
            let (limit, fault) = match self.replica.engine().full_since() {
                Some(_) => (&refusals::DISK_SPACE, AppendFault::disk_full()),
                None => (&refusals::APPEND_QUEUE, AppendFault::backpressure()),
            };
            limit.reached(format_args!("partition {self:?}"));
            return append.observer.handle_append(append.place, Err(fault));
        }
        if append.request.author == Author::Producer && self.may_outlast_request() {
            // The budget counts only the batch, which would keep the frame of its whole request.
            append.request.batch = Bytes::copy_from_slice(&append.request.batch);
        }
        let mut queue = self.queue.borrow_mut();
        if queue.is_empty() {
            // Ten thousand partitions may wait with one batch each.
            queue.reserve_exact(1);
        }
        queue.push_back(WaitingAppend {
            append,
            _memory: memory,
        });
        if !self.is_draining.replace(true) {
            task::spawn_unboxed(Rc::clone(self).drain_queue());
        }
    }

    /// Whether the disk is full, or so slow that the budget is nearly used up.
    fn may_outlast_request(&self) -> bool {
        let limit_bytes = self.waiting_appends.limit_bytes();
        self.replica.engine().full_since().is_some()
            || self.waiting_appends.used_bytes() > limit_bytes - (limit_bytes >> 3)
    }

    /// Every partition may run this task at once, so its state must stay small.
    async fn drain_queue(self: Rc<Self>) {
        while let Some(size_bytes) = self.first_bytes() {
            let room = task::select! {
                room = self.log().wait_room(size_bytes) => room,
                () = self.refuse_messages() => continue,
            };
            if let Err(error) = room {
                self.refuse_queue(&AppendFault::of_log(&error));
                continue;
            }
            let first = self
                .queue
                .borrow()
                .front()
                .map(|first| self.needs_compute_thread(&first.append.request));
            match first {
                Some(true) => Box::pin(self.prepare_and_append_first()).await,
                Some(false) => self.append_first(None),
                None => {}
            }
        }
        self.queue.borrow_mut().shrink_to_fit();
        self.is_draining.set(false);
    }

    async fn prepare_and_append_first(&self) {
        let first_request = || Some(self.queue.borrow().front()?.append.request.clone());
        let Some((shard, request)) = self.shard.upgrade().zip(first_request()) else {
            return self.append_first(None);
        };
        let preparation = self.preparation(&request);
        let prepared = shard
            .helper()
            .compute(usize::MAX, || preparation.run())
            .await;
        // The queue may have been refused meanwhile.
        if first_request().is_some_and(|first| std::ptr::eq(&*first.batch, &*request.batch)) {
            self.append_first(Some(prepared));
        }
    }

    /// Takes the front and appends it in one step, so that no other batch overtakes it.
    fn append_first(&self, prepared: Option<Result<Prepared, ProduceFault>>) {
        let has_space = self
            .first_bytes()
            .is_some_and(|bytes| self.log().has_room(bytes));
        if !has_space && self.failure().is_none() {
            return;
        }
        let next = self.queue.borrow_mut().pop_front();
        if let Some(waiting) = next
            && let Some(append) = self.append_now(waiting.append, prepared)
        {
            self.queue
                .borrow_mut()
                .push_front(WaitingAppend { append, ..waiting });
        }
    }

    /// Size of the batch that is the next one.
    fn first_bytes(&self) -> Option<usize> {
        let queue = self.queue.borrow();
        queue.front().map(|waiting| waiting.append.stored_bytes)
    }

    /// Refuses the messages of MQTT clients when the disk is full and the first batch has waited
    /// for long; returns when there were some.
    async fn refuse_messages(&self) {
        let is_message = |one: &WaitingAppend| one.append.request.author.gives_up_on_full_disk();
        loop {
            // A timer is aligned to 128 bytes, which would pad each future around it.
            Box::pin(task::sleep(MQTT_ROOM_PATIENCE)).await;
            let full_since = self.replica.engine().full_since();
            if full_since.is_none() {
                continue;
            }
            self.stays_full.set(full_since);
            if self.queue.borrow().iter().any(is_message) {
                refusals::DISK_SPACE.reached(format_args!("partition {self:?}"));
                return self.refuse(&AppendFault::disk_full(), is_message);
            }
        }
    }

    /// There will be no room any more: all that wait hear of it.
    pub(super) fn refuse_queue(&self, fault: &AppendFault) {
        self.refuse(fault, |_| true);
    }

    fn refuse(&self, fault: &AppendFault, is_meant: impl Fn(&WaitingAppend) -> bool) {
        let (refused, kept): (VecDeque<_>, _) = self.queue.take().into_iter().partition(is_meant);
        self.queue.replace(kept);
        for WaitingAppend { append, .. } in refused {
            append
                .observer
                .handle_append(append.place, Err(fault.clone()));
        }
    }
}
