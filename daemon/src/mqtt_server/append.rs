//! One batch to one partition, on whatever shard of this node it lives.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use kafka_lite::catalog::is_bookkeeping;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::primitive::Uuid;
use node::own_append;
use node::partition::{AppendFault, AppendObserver, AppendResult, Author};
use node::shard::{CallAnswer, Shard, ShardId};

/// Where a partition lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) shard: ShardId,
    pub(super) topic_id: Uuid,
    pub(super) index: i32,
}

/// Appends a batch; `then` hears what became of it, now or later, on this shard. Batches of one
/// caller to one partition keep their order.
pub(super) fn append(
    shard: &Rc<Shard>,
    place: Place,
    batch: Bytes,
    then: impl FnOnce(AppendResult) + 'static,
) {
    if place.shard == shard.id() {
        let told = Rc::new(Told {
            then: RefCell::new(Some(then)),
        });
        return append_here(shard, place, batch, told);
    }
    let result = shard.call_with(place.shard, move |there, answer| {
        let told = Rc::new(ToldElsewhere {
            shard: Rc::clone(there),
            answer: RefCell::new(Some(answer)),
        });
        append_here(there, place, batch, told);
    });
    drop(monoio::spawn(async move { then(result.await) }));
}

fn append_here(shard: &Rc<Shard>, place: Place, batch: Bytes, told: Rc<dyn AppendObserver>) {
    let mut request = own_append::request(batch, shard.wall_clock_ms());
    match shard.state().partitions().get(place.topic_id, place.index) {
        Some(partition) => {
            if !is_bookkeeping(partition.topic()) {
                request.author = Author::MqttClient;
            }
            partition.append(request, told, 0);
        }
        None => {
            let fault = AppendFault::code(ErrorCode::NotLeaderOrFollower);
            told.handle_append(0, Err(fault));
        }
    }
}

struct Told<F> {
    then: RefCell<Option<F>>,
}

impl<F: FnOnce(AppendResult)> AppendObserver for Told<F> {
    fn handle_append(&self, _place: usize, result: AppendResult) {
        let then = self.then.borrow_mut().take();
        if let Some(then) = then {
            then(result);
        }
    }
}

struct ToldElsewhere {
    shard: Rc<Shard>,
    answer: RefCell<Option<CallAnswer<AppendResult>>>,
}

impl AppendObserver for ToldElsewhere {
    fn handle_append(&self, _place: usize, result: AppendResult) {
        let answer = self.answer.borrow_mut().take();
        if let Some(answer) = answer {
            answer.send(&self.shard, result);
        }
    }
}
