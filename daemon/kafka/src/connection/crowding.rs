//! Requests that wait for news while others wait for their memory.
//!
//! What it is        a fetch or a join may take minutes, and keeps its own memory and that of all
//!                   requests behind it. When somebody finds none for a whole look, fetches are
//!                   answered with what there is; after many looks, who keeps much behind a join
//!                   is closed.
//! What it is not    for a broker that is only busy: there everybody gets memory within a look.

use std::rc::Rc;

use daemon_node_base::budgets::ShardBudgets;
use kafka_lite::api::ApiKey;

use super::{Connection, queue_length};
use crate::limits::{ANSWER_LOOKS_MAX_CROWDED, JOINING_BYTES_MAX_CROWDED};
use crate::refusals;

/// What the looks at the budgets of requests have seen.
#[derive(Debug, Default)]
pub(super) struct Crowding {
    waits: [u64; 4],
    looks: u32,
}

impl Crowding {
    /// Takes a look and returns at how many in a row somebody had waited since the one before.
    pub(super) fn look(&mut self, budgets: &ShardBudgets) -> u32 {
        let budgets = [
            &budgets.requests,
            &budgets.small_requests,
            &budgets.long_polls,
            &budgets.long_lists,
        ];
        let mut seen = budgets.iter().zip(self.waits);
        let is_crowded = seen.any(|(budget, waits)| budget.is_waited_for_since(waits));
        self.waits = budgets.map(|budget| budget.waits());
        self.looks = if is_crowded {
            self.looks.saturating_add(1)
        } else {
            0
        };
        self.looks
    }
}

/// Others have waited for memory during `looks` looks, one at least.
pub(super) fn give_way(connections: &[Rc<Connection>], budgets: &ShardBudgets, looks: u32) {
    let joining = connections.iter().map(|one| u64::from(one.is_joining()));
    let all_bytes = (budgets.requests.limit_bytes() >> 2).min(budgets.requests.mark_bytes() >> 1);
    let share_bytes = all_bytes.div_euclid(joining.sum::<u64>().max(1));
    for connection in connections {
        connection.give_way(looks, share_bytes.min(JOINING_BYTES_MAX_CROWDED));
    }
}

impl Connection {
    fn is_joining(&self) -> bool {
        let first = self.answers.borrow().slots.front().map(|slot| slot.key);
        matches!(first, Some(ApiKey::JoinGroup | ApiKey::SyncGroup))
    }

    fn give_way(&self, looks: u32, joining_bytes_max: u64) {
        let answers = self.answers.borrow();
        self.hurried_end
            .set(answers.first_sequence + queue_length(&answers));
        self.hurry.notify();
        let bytes: u64 = answers.slots.iter().map(|slot| slot.memory.bytes()).sum();
        if self.is_joining() && bytes > joining_bytes_max && looks >= ANSWER_LOOKS_MAX_CROWDED {
            refusals::PENDING_GROUP_REQUEST
                .reached(format_args!("client {}, {bytes} bytes", self.peer()));
            self.close("pending group request holds memory that others need");
        }
    }

    /// Whether the request is to be answered without waiting for news.
    pub(crate) fn is_hurried(&self, sequence: u64) -> bool {
        sequence < self.hurried_end.get()
    }

    /// Waits until it is. Only for the request that has its turn.
    pub(crate) async fn hurried(&self, sequence: u64) {
        while !self.is_hurried(sequence) {
            self.hurry.wait().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use daemon_config::plan::ShardPlan;
    use daemon_node_base::budgets::ShardBudgets;

    use super::Crowding;

    #[test]
    fn only_who_waits_from_one_look_to_the_next_makes_a_crowd() {
        let budgets = ShardBudgets::new(ShardPlan::new(130_000_000, 1, false));
        let _taken = budgets.requests.try_reserve(u64::MAX).unwrap();
        let wait = || {
            let mut reserve = Box::pin(budgets.requests.reserve(u64::MAX));
            let context = &mut Context::from_waker(Waker::noop());
            assert!(reserve.as_mut().poll(context).is_pending());
            reserve
        };
        let mut crowding = Crowding::default();
        let first = wait();
        assert_eq!(crowding.look(&budgets), 0);
        let second = wait();
        drop(first);
        assert_eq!([(); 3].map(|()| crowding.look(&budgets)), [0, 1, 2]);
        drop(second);
        assert_eq!(crowding.look(&budgets), 0);
    }
}
