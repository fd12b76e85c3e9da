//! Starts subscriptions at one point on all shards: the calls around [`mqtt::live::Boundary`].

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use daemon_mqtt_storage::base::live_setting::is_enabled;
use daemon_mqtt_storage::base::{notices, stall};
use daemon_mqtt_storage::state::retained;
use daemon_node::shard::Shard;
use mqtt::live::{Boundary, CutId, Mode};
use mqtt_mapping::partition::PartitionName;

use super::joining::filter_set;
use super::{Receiver, publisher, receive, state, subscriber};
use crate::routing::flush_batches;
use crate::routing::router::remote;

/// An offset for each of some partitions.
pub(crate) type Offsets = BTreeMap<PartitionName, i64>;

/// A cut whose subscriber does not know its start in the log yet.
pub(crate) struct Cut {
    shard: Rc<Shard>,
    receiver: Rc<dyn Receiver>,
    pub(crate) id: CutId,
    has_retained: bool,
    is_closed: bool,
}

impl Cut {
    /// Starts filters now, which the router has already. `is_first` if the subscriber has no
    /// others. With `has_retained`, the caller has to make a [`retained::StateAtCut`].
    pub(crate) fn make(
        shard: &Rc<Shard>,
        receiver: Rc<dyn Receiver>,
        filters: &[Arc<str>],
        is_first: bool,
        has_retained: bool,
    ) -> Self {
        let live = receiver.live();
        if let Some(registration) = receiver.registration() {
            subscriber::enter(shard, &receiver, registration.id);
            if is_first && is_enabled(shard) {
                live.set_listening(true);
                live.queue.borrow_mut().set_mode(Mode::Live);
            }
        }
        let is_listening = live.is_listening();
        if is_listening {
            remote::announce_to_all(shard);
        } else {
            remote::announce_changes(shard);
        }
        let listener = shard.id();
        let inbox = Arc::clone(&state(shard).inbox.shared);
        let set = filter_set(filters);
        let filters: Arc<[Arc<str>]> = filters.into();
        let id = notices::post(0..shard.shard_count(), move |there, id| {
            let mut publisher = publisher::of(there);
            publisher.add_inbox(listener, &inbox, is_listening);
            publisher.open_cut(id, listener, Arc::clone(&filters), &set);
            if has_retained {
                retained::open_cut(there, id, &set);
            }
        });
        notices::follow(shard);
        if is_first {
            live.first_cut.set(id);
        }
        live.open_cut_count.update(|count| count + 1);
        Self {
            shard: Rc::clone(shard),
            receiver,
            id,
            has_retained,
            is_closed: false,
        }
    }

    /// Returns where the filters start, and keeps them from getting the earlier records above that.
    /// `ends` are high watermarks from after the cut, and `next` the subscriber's later cuts.
    /// `is_due` says whether its older filters match a topic, or with `None` whether it has any.
    pub(crate) async fn find_starts(
        mut self,
        ends: Offsets,
        next: &[CutId],
        is_due: impl Fn(Option<&str>) -> bool,
    ) -> Offsets {
        let boundary = self.decide(&ends, next).await;
        self.receiver
            .live()
            .queue
            .borrow_mut()
            .handle_earlier_batches(&boundary.earlier, is_due);
        boundary.starts(ends)
    }

    /// As [`Cut::find_starts`], for filters that also get the earlier records.
    pub(crate) async fn find_offsets(mut self, ends: Offsets) -> Offsets {
        self.decide(&ends, &[]).await.starts(ends)
    }

    /// Ends the cut, and waits until no later batch can be stored below `ends`.
    async fn decide(&mut self, ends: &Offsets, next: &[CutId]) -> Boundary {
        let mut boundary = self.close(next.into()).await;
        let shard = &self.shard;
        let live = self.receiver.live();
        receive(shard);
        let queued = live.queue.borrow().first_batches_after(self.id, ends);
        boundary.later.extend(queued);
        if !boundary.is_decided(ends) {
            // A stalled disk has stored none of these batches.
            let decided = live.wait_while(shard, || !boundary.is_decided(ends));
            stall::unless_stalled(shard, decided).await;
        }
        receive(shard);
        boundary
    }

    /// Ends the cut on all shards at the call, which pass on what they have accepted before it.
    fn close(&mut self, next: Arc<[CutId]>) -> impl Future<Output = Boundary> + use<> {
        self.is_closed = true;
        let Self {
            id, has_retained, ..
        } = *self;
        let listener = self.shard.id();
        let mut responses = Vec::new();
        for target in 0..self.shard.shard_count() {
            let next = Arc::clone(&next);
            responses.push(self.shard.call_async(target, move |there| async move {
                notices::follow(&there);
                flush_batches(&there);
                let boundary = publisher::of(&there).close_cut(id, &next, listener);
                if has_retained {
                    retained::confirm_reports(&there).await;
                }
                boundary
            }));
        }
        async move {
            let mut boundary = Boundary::default();
            for response in responses {
                boundary.merge(response.await);
            }
            boundary
        }
    }
}

impl Drop for Cut {
    fn drop(&mut self) {
        if !self.is_closed {
            drop(self.close(Arc::default()));
        }
        let live = self.receiver.live();
        live.open_cut_count.update(|count| count - 1);
        live.changed.notify();
    }
}
