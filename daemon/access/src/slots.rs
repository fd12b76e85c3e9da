//! Bounds the logins that are in progress on a shard, in all and for each address.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;

use runtime::memory_budget::{MemoryBudget, Reservation};
use security::penalty::origin;

use super::limits::{LOGINS_MAX, LOGINS_PER_ORIGIN_MAX};

/// The slots of one shard. The budgets count logins, not bytes.
#[derive(Debug)]
pub(super) struct LoginSlots {
    all: Rc<MemoryBudget>,
    per_origin_max: u64,
    /// Each address that has or waits for a slot, with the number of its connections that do.
    origins: RefCell<BTreeMap<IpAddr, (Rc<MemoryBudget>, usize)>>,
}

/// The right to log in now.
#[derive(Debug)]
pub(super) struct LoginSlot {
    slots: Rc<LoginSlots>,
    origin: IpAddr,
    reservations: Vec<Reservation>,
}

impl LoginSlots {
    pub(super) fn new(shard_count: u16) -> Rc<Self> {
        let share = |count: u64| count.div_ceil(u64::from(shard_count.max(1)));
        Rc::new(Self {
            all: MemoryBudget::new("logins", share(LOGINS_MAX).max(4)),
            per_origin_max: share(LOGINS_PER_ORIGIN_MAX),
            origins: RefCell::default(),
        })
    }

    /// Waits for a slot. An address queues for its own share first, so it delays no other.
    pub(super) async fn acquire(self: &Rc<Self>, address: IpAddr) -> LoginSlot {
        let origin = origin(address);
        let own = {
            let mut origins = self.origins.borrow_mut();
            let new = || (MemoryBudget::new("logins", self.per_origin_max), 0);
            let (budget, users) = origins.entry(origin).or_insert_with(new);
            *users += 1;
            Rc::clone(budget)
        };
        let mut slot = LoginSlot {
            slots: Rc::clone(self),
            origin,
            reservations: Vec::new(),
        };
        for budget in [&own, &self.all] {
            slot.reservations.push(budget.reserve(1).await);
        }
        slot
    }
}

impl Drop for LoginSlot {
    fn drop(&mut self) {
        let mut origins = self.slots.origins.borrow_mut();
        match origins.get_mut(&self.origin) {
            Some((_, users)) if *users > 1 => *users -= 1,
            Some(_) | None => drop(origins.remove(&self.origin)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll, Waker};

    use super::{LOGINS_PER_ORIGIN_MAX, LoginSlots};

    #[test]
    fn one_address_cannot_take_the_slots_of_another() {
        let slots = LoginSlots::new(1);
        let try_acquire = |address: &str| {
            let mut acquire = Box::pin(slots.acquire(address.parse().unwrap()));
            match acquire
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()))
            {
                Poll::Ready(slot) => Some(slot),
                Poll::Pending => None,
            }
        };
        let held: Vec<_> = (0..200).filter_map(|_| try_acquire("10.0.0.1")).collect();
        assert_eq!(u64::try_from(held.len()).unwrap(), LOGINS_PER_ORIGIN_MAX);
        assert!(try_acquire("10.0.0.2").is_some());
        drop(held);
        assert!(slots.origins.borrow().is_empty());
    }
}
