//! The live messages that members of a shared subscription have not acknowledged.
//!
//! A member names such a message by its id. Once the group has read its record, the group's rules
//! hold it by its offset, and the id only leads there.

use std::collections::BTreeMap;
use std::sync::Arc;

use mqtt_mapping::partition::PartitionName;

use super::ticket::{Announcement, MessageId};

/// `H` names a member.
#[derive(Debug)]
pub struct Loans<M, H> {
    /// Each with its number in the order in which they were given.
    unlocated: BTreeMap<MessageId, (H, u64, Arc<Announcement<M>>)>,
    located: BTreeMap<MessageId, (H, (PartitionName, i64))>,
    given_count: u64,
}

impl<M, H> Default for Loans<M, H> {
    fn default() -> Self {
        Self {
            unlocated: BTreeMap::new(),
            located: BTreeMap::new(),
            given_count: 0,
        }
    }
}

impl<M, H: Copy + Eq> Loans<M, H> {
    /// A member gets a message.
    pub fn handle_given(&mut self, member: H, message: &Arc<Announcement<M>>) {
        self.given_count += 1;
        let loan = (member, self.given_count, Arc::clone(message));
        self.unlocated.insert(message.id(), loan);
    }

    /// The record of a message was read. Returns the member that still has it.
    pub fn handle_located(&mut self, id: MessageId, place: (PartitionName, i64)) -> Option<H> {
        let (member, ..) = self.unlocated.remove(&id)?;
        self.located.insert(id, (member, place));
        Some(member)
    }

    /// Ends a member's loan whose record was not read yet.
    pub fn take_unlocated(&mut self, member: H, id: MessageId) -> Option<Arc<Announcement<M>>> {
        self.unlocated.get(&id).filter(|loan| loan.0 == member)?;
        self.unlocated.remove(&id).map(|(.., message)| message)
    }

    /// Ends a member's loan whose record was read, and returns the place of that record.
    pub fn take_located(&mut self, member: H, id: MessageId) -> Option<(PartitionName, i64)> {
        self.located.get(&id).filter(|loan| loan.0 == member)?;
        self.located.remove(&id).map(|(_, place)| place)
    }

    /// Ends all loans of a member. Returns the messages without a record, the newest first.
    pub fn handle_lost(&mut self, member: H) -> Vec<Arc<Announcement<M>>> {
        self.located.retain(|_, loan| loan.0 != member);
        let mut lost = BTreeMap::new();
        self.unlocated.retain(|_, (holder, number, message)| {
            if *holder == member {
                lost.insert(*number, Arc::clone(message));
            }
            *holder != member
        });
        lost.into_values().rev().collect()
    }

    /// The number of loans whose records were not read yet.
    #[must_use]
    pub fn unlocated_count(&self) -> usize {
        self.unlocated.len()
    }
}
