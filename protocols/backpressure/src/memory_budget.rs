//! A part of the shard's memory, reserved before it is used.
//!
//! What it is        a counter with a limit and a queue of those who wait for room, first come
//!                   first served.
//! What it is not    an allocator: it counts promises, the memory comes from elsewhere.
//! Invariants        1. `used <= limit`. 2. a small reservation never overtakes a waiting large
//!                      one, unless it is perishable and the budget tight.
//!                   3. a reservation that is larger counts as 7/8 of the limit: large ones are
//!                      served one by one, and small ones that are held for long do not keep them
//!                      waiting. 4. nobody waits for bytes that only make something faster:
//!                      who holds such bytes gives them back first.
//! Source            docs/features/hardware/memory.md.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

/// A named budget of one shard, in bytes.
#[derive(Debug)]
pub struct MemoryBudget {
    name: &'static str,
    limit_bytes: u64,
    used_bytes: Cell<u64>,
    is_tight: Cell<bool>,
    is_critical: Cell<bool>,
    tight_floor_bytes: Cell<u64>,
    high_water_bytes: Cell<u64>,
    waits: Cell<u64>,
    waiting: RefCell<VecDeque<Rc<Waiter>>>,
    spare: OnceCell<Spare>,
}

/// Gives back bytes that can be done without.
struct Spare(Box<dyn Fn()>);

impl std::fmt::Debug for Spare {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Spare").finish_non_exhaustive()
    }
}

#[derive(Debug)]
struct Waiter {
    /// How many had to wait before it.
    number: u64,
    bytes: u64,
    granted: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

impl MemoryBudget {
    /// A budget with nothing used.
    pub fn new(name: &'static str, limit_bytes: u64) -> Rc<Self> {
        Rc::new(Self {
            name,
            limit_bytes,
            used_bytes: Cell::new(0),
            is_tight: Cell::new(false),
            is_critical: Cell::new(false),
            tight_floor_bytes: Cell::new(0),
            high_water_bytes: Cell::new(0),
            waits: Cell::new(0),
            waiting: RefCell::default(),
            spare: OnceCell::new(),
        })
    }

    /// From now on `give_back` is called before somebody waits: it drops the reservations that can
    /// be done without. Only the first call counts.
    pub fn on_shortage(&self, give_back: impl Fn() + 'static) {
        drop(self.spare.set(Spare(Box::new(give_back))));
    }

    /// Reserves at once, or not at all when there is no room or somebody waits already.
    pub fn try_reserve(self: &Rc<Self>, bytes: u64) -> Option<Reservation> {
        let bytes = bytes.min(self.largest_bytes());
        if !self.waiting.borrow().is_empty() || !self.take(bytes) {
            return None;
        }
        Some(Reservation {
            budget: Rc::clone(self),
            bytes,
        })
    }

    /// As [`MemoryBudget::try_reserve`], for what is lost if it is refused: a tight budget takes it
    /// up to its limit, before those who wait.
    pub fn try_reserve_perishable(self: &Rc<Self>, bytes: u64) -> Option<Reservation> {
        if !self.is_tight() {
            return self.try_reserve(bytes);
        }
        self.take_within_limit(bytes).then(|| Reservation {
            budget: Rc::clone(self),
            bytes,
        })
    }

    /// As [`MemoryBudget::try_reserve`], for a guest: half of the mark stays free for others.
    pub fn try_reserve_leaving_half(self: &Rc<Self>, bytes: u64) -> Option<Reservation> {
        self.try_reserve_below(bytes, self.mark_bytes() >> 1)
    }

    /// As [`MemoryBudget::try_reserve_leaving_half`], but a guest with a backlog also leaves half
    /// of that to the quiet ones.
    pub fn try_reserve_as_guest(
        self: &Rc<Self>,
        bytes: u64,
        is_quiet: bool,
    ) -> Option<Reservation> {
        self.try_reserve_below(bytes, self.mark_bytes() >> if is_quiet { 1 } else { 2 })
    }

    fn try_reserve_below(self: &Rc<Self>, bytes: u64, used_bytes_max: u64) -> Option<Reservation> {
        let fits = self.used_bytes().saturating_add(bytes) <= used_bytes_max;
        fits.then(|| self.try_reserve(bytes))?
    }

    /// As [`MemoryBudget::reserve`], for a client with a backlog. `turn` is a budget of 1, which
    /// lets only one of these into the queue at a time. So the others wait behind one at most.
    pub async fn reserve_in_turn(self: &Rc<Self>, bytes: u64, turn: &Rc<Self>) -> Reservation {
        let _turn = turn.reserve(1).await;
        self.reserve(bytes).await
    }

    /// Reserves, after all who came before.
    pub fn reserve(self: &Rc<Self>, bytes: u64) -> Reserve {
        Reserve {
            budget: Rc::clone(self),
            bytes: bytes.min(self.largest_bytes()),
            waiter: None,
        }
    }

    /// Name for metrics and for `limits.rs`.
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Bytes that may be reserved in all.
    pub fn limit_bytes(&self) -> u64 {
        self.limit_bytes
    }

    /// What one reservation counts at most.
    fn largest_bytes(&self) -> u64 {
        self.limit_bytes - (self.limit_bytes >> 3)
    }

    /// Bytes reserved now.
    pub fn used_bytes(&self) -> u64 {
        self.used_bytes.get()
    }

    /// A tight budget admits nothing while more than a quarter of it, and more than `floor_bytes`,
    /// is used. What is admitted may have any size, so that large reservations still get a turn.
    pub fn set_tight(&self, is_tight: bool, floor_bytes: u64) {
        self.is_tight.set(is_tight);
        self.tight_floor_bytes.set(floor_bytes);
        self.grant_waiting();
    }

    /// While memory is critical, a tight budget admits only up to its floor.
    pub fn set_critical(&self, is_critical: bool) {
        self.is_critical.set(is_critical);
        self.grant_waiting();
    }

    /// Whether it is tight now.
    pub fn is_tight(&self) -> bool {
        self.is_tight.get()
    }

    /// Bytes that may be used when somebody is let in, inclusive.
    pub fn mark_bytes(&self) -> u64 {
        match self.is_tight() {
            true if self.is_critical.get() => self.tight_floor_bytes.get().min(self.limit_bytes),
            true => (self.limit_bytes >> 2)
                .max(self.tight_floor_bytes.get())
                .min(self.limit_bytes),
            false => self.limit_bytes,
        }
    }

    /// The most bytes that were reserved at once.
    pub fn high_water_bytes(&self) -> u64 {
        self.high_water_bytes.get()
    }

    /// Whether somebody waits for room now.
    pub fn is_waited_for(&self) -> bool {
        !self.waiting.borrow().is_empty()
    }

    /// How often somebody had to wait.
    pub fn waits(&self) -> u64 {
        self.waits.get()
    }

    /// Whether somebody waits who did so already when [`MemoryBudget::waits`] was `waits`.
    pub fn is_waited_for_since(&self, waits: u64) -> bool {
        let waiting = self.waiting.borrow();
        waiting.front().is_some_and(|first| first.number < waits)
    }

    fn take(&self, bytes: u64) -> bool {
        (bytes == 0 || self.used_bytes.get() <= self.mark_bytes()) && self.take_within_limit(bytes)
    }

    fn take_within_limit(&self, bytes: u64) -> bool {
        let used = self.used_bytes.get() + bytes;
        if used > self.limit_bytes {
            return false;
        }
        self.used_bytes.set(used);
        self.high_water_bytes
            .set(self.high_water_bytes.get().max(used));
        true
    }

    fn release(&self, bytes: u64) {
        assert!(
            bytes <= self.used_bytes.get(),
            "only what was reserved comes back"
        );
        self.used_bytes.set(self.used_bytes.get() - bytes);
        self.grant_waiting();
    }

    fn grant_waiting(&self) {
        loop {
            let granted = {
                let mut waiting = self.waiting.borrow_mut();
                match waiting.front() {
                    Some(first) if self.take(first.bytes) => waiting.pop_front(),
                    _ => None,
                }
            };
            let Some(waiter) = granted else { return };
            waiter.granted.set(true);
            if let Some(waker) = waiter.waker.take() {
                waker.wake();
            }
        }
    }
}

/// Bytes reserved from a budget; they go back when it is dropped.
#[derive(Debug)]
pub struct Reservation {
    budget: Rc<MemoryBudget>,
    bytes: u64,
}

impl Reservation {
    /// Bytes reserved.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Gives back what exceeds `bytes`.
    pub fn shrink_to(&mut self, bytes: u64) {
        if bytes < self.bytes {
            let excess_bytes = std::mem::replace(&mut self.bytes, bytes) - bytes;
            self.budget.release(excess_bytes);
        }
    }

    /// Moves `bytes` into a reservation of their own; `None` if it has fewer.
    pub fn split_off(&mut self, bytes: u64) -> Option<Self> {
        self.bytes = self.bytes.checked_sub(bytes)?;
        let budget = Rc::clone(&self.budget);
        Some(Self { budget, bytes })
    }

    /// Takes what is missing to `bytes` if it is there at once; whether nothing is missing now.
    pub fn try_grow_to(&mut self, bytes: u64) -> bool {
        if bytes > self.bytes
            && !self.budget.is_waited_for()
            && self.budget.take(bytes - self.bytes)
        {
            self.bytes = bytes;
        }
        self.bytes >= bytes
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.release(self.bytes);
    }
}

/// Future of [`MemoryBudget::reserve`]; dropping it leaves the queue.
#[derive(Debug)]
pub struct Reserve {
    budget: Rc<MemoryBudget>,
    bytes: u64,
    waiter: Option<Rc<Waiter>>,
}

impl Future for Reserve {
    type Output = Reservation;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Reservation> {
        let Some(waiter) = &self.waiter else {
            if let Some(reservation) = self.budget.try_reserve(self.bytes) {
                return Poll::Ready(reservation);
            }
            if let Some(Spare(give_back)) = self.budget.spare.get() {
                give_back();
                if let Some(reservation) = self.budget.try_reserve(self.bytes) {
                    return Poll::Ready(reservation);
                }
            }
            let waiter = Rc::new(Waiter {
                number: self.budget.waits.get(),
                bytes: self.bytes,
                granted: Cell::new(false),
                waker: RefCell::new(Some(context.waker().clone())),
            });
            self.budget.waits.set(self.budget.waits.get() + 1);
            self.budget
                .waiting
                .borrow_mut()
                .push_back(Rc::clone(&waiter));
            self.waiter = Some(waiter);
            return Poll::Pending;
        };
        if !waiter.granted.get() {
            waiter.waker.replace(Some(context.waker().clone()));
            return Poll::Pending;
        }
        self.waiter = None;
        Poll::Ready(Reservation {
            budget: Rc::clone(&self.budget),
            bytes: self.bytes,
        })
    }
}

impl Drop for Reserve {
    fn drop(&mut self) {
        let Some(waiter) = self.waiter.take() else {
            return;
        };
        if waiter.granted.get() {
            self.budget.release(self.bytes);
            return;
        }
        self.budget
            .waiting
            .borrow_mut()
            .retain(|other| !Rc::ptr_eq(other, &waiter));
        self.budget.grant_waiting();
    }
}

#[cfg(test)]
mod tests {
    use super::{MemoryBudget, Reservation, Reserve};
    use std::cell::RefCell;
    use std::future::Future;
    use std::pin::Pin;
    use std::rc::Rc;
    use std::task::{Context, Poll, Waker};

    fn poll(future: &mut Reserve) -> Poll<Reservation> {
        Pin::new(future).poll(&mut Context::from_waker(Waker::noop()))
    }

    fn ready(future: &mut Reserve) -> Reservation {
        match poll(future) {
            Poll::Ready(reservation) => reservation,
            Poll::Pending => panic!("the reservation waits"),
        }
    }

    #[test]
    fn a_tight_budget_lets_in_below_a_quarter_whatever_the_size() {
        let budget = MemoryBudget::new("test", 16 << 20);
        budget.set_tight(true, 1 << 20);
        let _lasting = budget.try_reserve(4 << 20).unwrap();
        let large = budget.try_reserve(8 << 20).unwrap();
        let mut waiting = [budget.reserve(1), budget.reserve(1)];
        assert!(waiting.iter_mut().all(|one| poll(one).is_pending()));
        assert!(budget.try_reserve_perishable(4 << 20).is_some());
        assert!(budget.try_reserve_perishable(5 << 20).is_none());
        drop(large);
        let _first = ready(&mut waiting[0]);
        assert!(poll(&mut waiting[1]).is_pending());
        budget.set_tight(false, 1 << 20);
        assert!(poll(&mut waiting[1]).is_ready());
    }

    #[test]
    fn a_critical_budget_admits_only_up_to_its_floor_and_then_any_size() {
        let budget = MemoryBudget::new("test", 1000);
        budget.set_tight(true, 50);
        budget.set_critical(true);
        drop(budget.try_reserve(800).unwrap());
        let _above_the_floor = budget.try_reserve(51).unwrap();
        let mut waiting = budget.reserve(1);
        assert!(poll(&mut waiting).is_pending());
        budget.set_critical(false);
        assert!(poll(&mut waiting).is_ready());
    }

    #[test]
    fn the_parts_of_a_split_reservation_return_separately() {
        let budget = MemoryBudget::new("test", 100);
        let mut rest = budget.try_reserve(50).unwrap();
        let part = rest.split_off(30).unwrap();
        assert!(rest.split_off(21).is_none());
        assert_eq!((rest.bytes(), budget.used_bytes()), (20, 50));
        drop(rest);
        assert_eq!(budget.used_bytes(), 30);
        drop(part);
        assert_eq!(budget.used_bytes(), 0);
    }

    #[test]
    fn a_small_tight_budget_admits_up_to_its_floor() {
        let budget = MemoryBudget::new("test", 100);
        budget.set_tight(true, 40);
        let _at_the_floor = budget.try_reserve(40).unwrap();
        assert!(budget.try_reserve(1).is_some());
        budget.set_tight(true, 10);
        assert!(budget.try_reserve(1).is_none());
    }

    #[test]
    fn a_small_reservation_does_not_overtake_a_waiting_large_one() {
        let budget = MemoryBudget::new("test", 100);
        let first = budget.try_reserve(60).unwrap();
        let mut large = budget.reserve(80);
        assert!(poll(&mut large).is_pending());
        assert!(budget.try_reserve(10).is_none());
        assert!(budget.is_waited_for());
        let mut small = budget.reserve(10);
        assert!(poll(&mut small).is_pending());
        drop(first);
        assert_eq!(budget.used_bytes(), 90);
        assert!(!budget.is_waited_for());
        let large = ready(&mut large);
        let small = ready(&mut small);
        drop((large, small));
        assert_eq!(budget.used_bytes(), 0);
        assert_eq!(budget.high_water_bytes(), 90);
    }

    #[test]
    fn a_quiet_client_waits_behind_one_backlog_only() {
        let (budget, turn) = (MemoryBudget::new("test", 100), MemoryBudget::new("turn", 1));
        let context = &mut Context::from_waker(Waker::noop());
        let mut taken = budget.try_reserve(80).unwrap();
        let mut backlogs = [(); 3].map(|()| Box::pin(budget.reserve_in_turn(50, &turn)));
        for backlog in &mut backlogs {
            assert!(backlog.as_mut().poll(context).is_pending());
        }
        let mut quiet = budget.reserve(10);
        assert!(poll(&mut quiet).is_pending());
        taken.shrink_to(40);
        drop((ready(&mut quiet), taken));
        for backlog in &mut backlogs {
            assert!(backlog.as_mut().poll(context).is_ready());
        }
    }

    #[test]
    fn guests_with_a_backlog_leave_memory_to_quiet_ones() {
        let budget = MemoryBudget::new("test", 100);
        let _backlog = budget.try_reserve_as_guest(25, false).unwrap();
        assert!(budget.try_reserve_as_guest(1, false).is_none());
        let _quiet = budget.try_reserve_as_guest(25, true).unwrap();
        assert!(budget.try_reserve_as_guest(1, true).is_none());
    }

    #[test]
    fn a_reservation_grows_only_into_what_nobody_waits_for() {
        let budget = MemoryBudget::new("test", 100);
        let mut first = budget.try_reserve(40).unwrap();
        assert_eq!([101, 60].map(|to| first.try_grow_to(to)), [false, true]);
        let mut second = budget.reserve(50);
        assert!(poll(&mut second).is_pending());
        assert_eq!([61, 50].map(|to| first.try_grow_to(to)), [false, true]);
        assert_eq!(budget.used_bytes(), 60);
        drop((first, second));
        assert_eq!(budget.used_bytes(), 0);
    }

    #[test]
    fn a_dropped_waiter_frees_its_place_and_a_granted_one_its_bytes() {
        let budget = MemoryBudget::new("test", 100);
        let first = budget.try_reserve(100).unwrap();
        let mut granted_then_dropped = budget.reserve(50);
        let mut dropped = budget.reserve(100);
        let mut last = budget.reserve(40);
        assert!(poll(&mut granted_then_dropped).is_pending());
        assert!(poll(&mut dropped).is_pending());
        assert!(poll(&mut last).is_pending());
        drop(dropped);
        drop(first);
        drop(granted_then_dropped);
        assert_eq!(ready(&mut last).bytes(), 40);
        assert_eq!(budget.used_bytes(), 0);
    }

    #[test]
    fn what_can_be_done_without_is_given_back_before_anybody_waits() {
        let budget = MemoryBudget::new("test", 100);
        let spare = Rc::new(RefCell::new(vec![budget.try_reserve(60).unwrap()]));
        let given = Rc::clone(&spare);
        budget.on_shortage(move || given.borrow_mut().clear());
        let small = ready(&mut budget.reserve(40));
        assert_eq!(spare.borrow().len(), 1);
        let large = ready(&mut budget.reserve(60));
        assert_eq!((spare.borrow().len(), budget.waits()), (0, 0));
        assert!(poll(&mut budget.reserve(10)).is_pending());
        drop((small, large));
    }

    #[test]
    fn a_reservation_beyond_the_limit_waits_for_large_ones_and_not_for_a_small_one() {
        let budget = MemoryBudget::new("test", 100);
        let held_for_long = budget.try_reserve(10).unwrap();
        let first = ready(&mut budget.reserve(1_000));
        let mut second = budget.reserve(1_000);
        assert!(poll(&mut second).is_pending());
        drop(first);
        assert_eq!(ready(&mut second).bytes(), 88);
        drop(held_for_long);
    }
}
