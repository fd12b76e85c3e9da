//! A shared subscription as a live subscriber.

use std::rc::Rc;
use std::sync::Arc;

use daemon_mqtt_storage::base::limits::MQTT_LIVE_CLOSING_WAIT;
use daemon_mqtt_storage::base::{role, stall};
use daemon_mqtt_storage::state::owner::Holder;
use daemon_node::shard::Shard;
use daemon_runtime::task;
use mqtt::live::{Interest, Verdict};
use mqtt_mapping::partition::PartitionName;
use mqtt_mapping::record::StoredMessage;
use mqtt_wire::filter::matches;

use super::{Given, Group};
use crate::routing::live::{Announcement, LiveSubscriber, Receiver, interest_within};
use crate::routing::router::Registration;

impl Receiver for Group {
    fn live(&self) -> &LiveSubscriber {
        &self.live
    }

    fn registration(&self) -> Option<&Registration> {
        self.registration.get().filter(|_| !self.ended.get())
    }

    fn interest(&self, message: &Announcement) -> Interest {
        if message.original_topic.is_some() && !matches(&self.filter, &message.topic) {
            return Interest::None;
        }
        interest_within(message, self.live_bytes_max.get())
    }

    fn queues_while_offline(&self, _topic: &str) -> bool {
        true
    }

    fn send_live(self: Rc<Self>, shard: &Rc<Shard>, messages: &[Arc<Announcement>]) -> usize {
        for (count, message) in messages.iter().enumerate() {
            if !self.can_give(false) || self.give_live(shard, message).is_none() {
                return count;
            }
        }
        messages.len()
    }
}

impl Group {
    /// The last connection has left. A stored group waits until its cursors have passed the
    /// messages that it gave away live, or it would repeat them after a restart.
    pub(super) async fn end_live_delivery(&self, shard: &Rc<Shard>) {
        self.live.end();
        let Some(registration) = self.registration().filter(|_| self.is_kept.get()) else {
            return;
        };
        let is_passed = |name, end| {
            let sources = self.sources.borrow();
            registration.cursor(name) >= Some(end)
                || sources.get(&name).is_some_and(|it| it.needs_member.get())
        };
        let is_unsettled = || {
            role::is_loaded(shard) && !self.has_connections() && !self.live.is_settled(is_passed)
        };
        if is_unsettled() {
            self.is_settling.set(true);
            self.wake();
            let settled = self.live.wait_while(shard, is_unsettled);
            stall::unless_stalled(shard, task::timeout(MQTT_LIVE_CLOSING_WAIT, settled)).await;
            self.is_settling.set(false);
        }
    }

    /// Gives a message to the member whose turn it is, or skips it. `None` if no member waits.
    fn give_live(&self, shard: &Rc<Shard>, message: &Arc<Announcement>) -> Option<()> {
        let content = message.content.get()?;
        if content.stored.expiry_left(shard.expiry_clock()).is_err() {
            return Some(());
        }
        let member = self.rules.borrow_mut().next_member()?;
        let question = self.questions.borrow_mut().remove(&member)?;
        self.loans.borrow_mut().handle_given(member, message);
        let given = Given {
            name: PartitionName::LIVE,
            offset: message.id(),
            ticket: Some(Arc::clone(&message.ticket)),
            message: Arc::clone(content),
        };
        question.send(shard, Some(given));
        Some(())
    }

    /// Judges the next record. If a member has it already, the cursor waits for that member.
    pub(super) fn verdict(
        &self,
        shard: &Shard,
        place: (PartitionName, i64),
        stored: &StoredMessage,
    ) -> Verdict {
        let verdict = self.live.verdict(shard, place, stored);
        if let Verdict::Skip(Some(id)) = verdict
            && let Some(member) = self.loans.borrow_mut().handle_located(id, place)
        {
            self.rules
                .borrow_mut()
                .handle_held(member, place.0, place.1);
        }
        verdict
    }

    /// A member is done with a message. Returns its place in the log, or else the live message.
    pub(super) fn end_loan(
        &self,
        member: Holder,
        place: (PartitionName, i64),
    ) -> Result<(PartitionName, i64), Arc<Announcement>> {
        let (PartitionName::LIVE, id) = place else {
            return Ok(place);
        };
        let mut loans = self.loans.borrow_mut();
        match loans.take_unlocated(member, id) {
            Some(message) => Err(message),
            None => Ok(loans.take_located(member, id).unwrap_or(place)),
        }
    }
}
