//! On flash, appends retained messages beside their publish, so that both share a flush.

use std::cell::Cell;
use std::rc::Rc;

use mqtt::record::StoredMessage;
use mqtt::retained::{Ticket, Undo};
use node::append::Location;
use node::health;
use node::ingest::judges_records;
use node::shard::Shard;
use runtime::notify::Step;
use runtime::task;
use storage::Urgency;

use super::{Admitted, Retaining, finish, index, write, write_all};
use crate::fetch::scan;
use crate::limits::{MQTT_RETAINED_AHEAD_BYTES_MAX, MQTT_RETAINED_AHEAD_SPACE_BYTES};
use crate::{home, refusals};

/// The early write of the retained messages of one batch.
#[derive(Default)]
pub(super) struct EarlyWrite {
    ended: Step,
    has_succeeded: Cell<bool>,
}

impl EarlyWrite {
    pub(super) async fn is_committed(&self) -> bool {
        self.ended.taken().await;
        self.has_succeeded.get()
    }
}

/// To be called right before the batch with these messages is appended to `partition`.
pub(crate) fn write_ahead<'a>(
    shard: &Rc<Shard>,
    partition: Location,
    urgency: Urgency,
    messages: impl Iterator<Item = &'a mut Retaining>,
) {
    let mut messages = Vec::from_iter(messages);
    for one in &mut messages {
        one.admitted.urgency = urgency;
    }
    messages.retain(|one| one.message.size_bytes() <= MQTT_RETAINED_AHEAD_BYTES_MAX);
    let Some(place) = messages.first().map(|one| one.admitted.place) else {
        return;
    };
    if !shard.process().is_on_flash
        || judges_records(shard, partition.topic_id)
        || !health::has_space(shard, MQTT_RETAINED_AHEAD_SPACE_BYTES)
    {
        return;
    }
    let early_write = Rc::new(EarlyWrite::default());
    let copies = Vec::from_iter(messages.into_iter().map(|one| {
        one.admitted.early_write = Some(Rc::clone(&early_write));
        (one.admitted.ticket, one.message.clone())
    }));
    let written = shard.call_with(place.shard, move |there, answer| {
        // The index of a later home does not know these tickets.
        let mut known = copies;
        known.retain(|(ticket, message)| index(there).core().write_ahead(*ticket, message));
        let messages = known.into_iter().map(|(_, message)| message);
        let (written, there) = (write_all(there, place, messages, urgency), Rc::clone(there));
        task::spawn(async move { answer.send(&there, written.await.is_ok()) });
    });
    task::spawn(async move {
        early_write.has_succeeded.set(written.await);
        early_write.ended.take();
    });
}

/// A publish has failed after its early write.
pub(super) fn undo_and_finish(admitted: &Admitted, write: Rc<EarlyWrite>) {
    let (shard, place, ticket) = (Rc::clone(&admitted.shard), admitted.place, admitted.ticket);
    task::spawn(async move {
        write.ended.taken().await;
        let undone = shard.call_async(place.shard, move |there| async move {
            if undo(&there, place, ticket).await.is_none() && home::is_loaded(&there) {
                refusals::APPEND.reached("a failed publish may have replaced a retained message");
            }
            finish(&there, ticket);
        });
        undone.await;
    });
}

/// `None` if the log could not be read or written.
async fn undo(shard: &Rc<Shard>, place: Location, ticket: Ticket) -> Option<()> {
    let (mut undo, mut before) = (index(shard).core().undo(ticket), None);
    if let Some(Undo::Copy(offset)) = undo {
        let scanned = scan(shard, place, offset, |record| {
            before = StoredMessage::read(record).filter(|_| record.offset == offset);
            true
        });
        scanned.await.ok()?;
        // Another publish may have succeeded meanwhile.
        undo = index(shard).core().undo(ticket);
    }
    let message = match undo {
        None => return Some(()),
        Some(Undo::Write(message)) => message,
        Some(Undo::Copy(_)) => before?,
    };
    index(shard).core().handle_undoing(ticket);
    write(shard, place, vec![message], Urgency::Steady)
        .await
        .ok()
}
