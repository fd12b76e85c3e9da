//! The bound on handshakes and logins in progress. Further connections wait.
//!
//! Invariants        1. a free slot goes to the waiting address that holds the fewest.
//!                   2. a slot is taken away only after [`LOGIN_SLOT_GRACE`], and only for an
//!                      address that holds at least two fewer. Slow clients of equal addresses
//!                      therefore finish, and an address cannot shorten its own penalties.
//!                   3. among equals, the oldest and the newest connection start in turn. In a long
//!                      queue the oldest is about to give up, so serving only those completes no
//!                      login. Serving only the newest would starve patient clients.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use crate::limits::LOGIN_SLOT_GRACE;
use crate::penalty::origin;

/// What the caller has to do with a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Let it log in.
    Start(u64),
    /// Close it.
    Evict(u64),
}

/// The logins that are in progress or wait.
#[derive(Debug)]
pub struct Slots {
    capacity: usize,
    per_origin_max: usize,
    origins: BTreeMap<IpAddr, Share>,
    /// The oldest and the newest waiting connection of each address, after its number of slots.
    queue: BTreeMap<(usize, u64), IpAddr>,
    /// The addresses by their number of slots.
    ranking: BTreeSet<(usize, IpAddr)>,
    /// When each login in progress began.
    active: BTreeMap<u64, Duration>,
    is_newest_next: bool,
}

#[derive(Debug, Default)]
struct Share {
    /// Its logins in progress, by their start.
    active: BTreeSet<(Duration, u64)>,
    waiting: BTreeSet<u64>,
}

impl Share {
    fn queue_positions(&self) -> impl Iterator<Item = (usize, u64)> {
        let ends = self.waiting.first().into_iter().chain(self.waiting.last());
        ends.map(|id| (self.active.len(), *id))
    }
}

impl Slots {
    /// `capacity` slots, of which one address gets at most `per_origin_max`.
    #[must_use]
    pub const fn new(capacity: usize, per_origin_max: usize) -> Self {
        Self {
            capacity,
            per_origin_max,
            origins: BTreeMap::new(),
            queue: BTreeMap::new(),
            ranking: BTreeSet::new(),
            active: BTreeMap::new(),
            is_newest_next: false,
        }
    }

    /// A connection wants to log in.
    ///
    /// # Panics
    /// If `id` has a slot already.
    pub fn handle_request(&mut self, id: u64, address: IpAddr) {
        assert!(!self.active.contains_key(&id), "{id} has a slot already");
        self.update(origin(address), |share| {
            share.waiting.insert(id);
        });
    }

    /// A connection needs no slot any more, whether it has one, waits or was evicted.
    pub fn handle_end(&mut self, id: u64, address: IpAddr) {
        let started_at = self.active.remove(&id);
        self.update(origin(address), |share| {
            share.waiting.remove(&id);
            if let Some(started_at) = started_at {
                share.active.remove(&(started_at, id));
            }
        });
    }

    /// The next decision. To be called after every input, and periodically while connections wait.
    pub fn poll(&mut self, now: Duration) -> Option<Decision> {
        let (held, _) = *self.queue.keys().next()?;
        if held >= self.per_origin_max {
            return None;
        }
        if self.active.len() >= self.capacity {
            let (evicted, origin) = self.evictable(now, held + 2)?;
            self.handle_end(evicted, origin);
            return Some(Decision::Evict(evicted));
        }
        let mut equals = self.queue.range(..=(held, u64::MAX));
        let (&(_, id), &origin) = if self.is_newest_next {
            equals.next_back()?
        } else {
            equals.next()?
        };
        self.is_newest_next = !self.is_newest_next;
        self.active.insert(id, now);
        self.update(origin, |share| {
            share.waiting.remove(&id);
            share.active.insert((now, id));
        });
        Some(Decision::Start(id))
    }

    /// The oldest login of the address that holds the most, among those past their grace period.
    fn evictable(&self, now: Duration, held_min: usize) -> Option<(u64, IpAddr)> {
        let ranked = self.ranking.iter().rev();
        ranked
            .take_while(|(held, _)| *held >= held_min)
            .find_map(|(_, origin)| {
                let (started_at, id) = *self.origins.get(origin)?.active.first()?;
                (now >= started_at + LOGIN_SLOT_GRACE).then_some((id, *origin))
            })
    }

    /// Changes the share of one address, and keeps the queue and the ranking in step.
    fn update(&mut self, origin: IpAddr, change: impl FnOnce(&mut Share)) {
        let mut share = self.origins.remove(&origin).unwrap_or_default();
        for position in share.queue_positions() {
            self.queue.remove(&position);
        }
        self.ranking.remove(&(share.active.len(), origin));
        change(&mut share);
        for position in share.queue_positions() {
            self.queue.insert(position, origin);
        }
        if !share.active.is_empty() || !share.waiting.is_empty() {
            self.ranking.insert((share.active.len(), origin));
            self.origins.insert(origin, share);
        }
        debug_assert!(self.active.len() <= self.capacity);
        debug_assert_eq!(self.ranking.len(), self.origins.len());
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};
    use std::time::Duration;

    use super::Decision::{self, Evict, Start};
    use super::{LOGIN_SLOT_GRACE, Slots};

    /// The tens of an id are its host.
    fn address(id: u64) -> IpAddr {
        Ipv4Addr::from_bits(u32::try_from(id.div_euclid(10)).unwrap()).into()
    }

    fn request(slots: &mut Slots, now: Duration, ids: &[u64]) -> Vec<Decision> {
        for id in ids {
            slots.handle_request(*id, address(*id));
        }
        std::iter::from_fn(|| slots.poll(now)).collect()
    }

    #[test]
    fn an_address_waits_for_its_own_share_however_old_its_logins_are() {
        let mut slots = Slots::new(4, 2);
        let started = request(&mut slots, Duration::ZERO, &[10, 11, 12]);
        assert_eq!(started, [Start(10), Start(12)]);
        assert_eq!(request(&mut slots, LOGIN_SLOT_GRACE, &[20]), [Start(20)]);
        slots.handle_end(12, address(12));
        assert_eq!(request(&mut slots, LOGIN_SLOT_GRACE, &[]), [Start(11)]);
    }

    #[test]
    fn stalled_logins_give_way_to_an_address_with_fewer_after_the_grace_period() {
        let mut slots = Slots::new(5, 3);
        let started = request(&mut slots, Duration::ZERO, &[20, 21, 22, 23]);
        assert_eq!(started.len(), 3);
        assert_eq!(request(&mut slots, Duration::ZERO, &[10, 11, 12]).len(), 2);
        assert_eq!(request(&mut slots, Duration::ZERO, &[30]), []);
        let decisions = request(&mut slots, LOGIN_SLOT_GRACE, &[]);
        assert_eq!(decisions, [Evict(20), Start(30)]);
        for id in [10, 11, 12, 20, 21, 22, 23, 30] {
            slots.handle_end(id, address(id));
        }
        assert!(slots.origins.is_empty() && slots.queue.is_empty() && slots.active.is_empty());
    }

    #[test]
    fn slow_clients_of_different_addresses_do_not_evict_each_other() {
        let mut slots = Slots::new(2, 2);
        assert_eq!(request(&mut slots, Duration::ZERO, &[10, 20]).len(), 2);
        assert_eq!(request(&mut slots, LOGIN_SLOT_GRACE, &[11, 30]), []);
        slots.handle_end(20, address(20));
        assert_eq!(request(&mut slots, LOGIN_SLOT_GRACE, &[]), [Start(30)]);
    }

    #[test]
    fn a_queue_is_served_from_both_ends() {
        for ids in [[10, 11, 12, 13], [10, 20, 30, 40]] {
            let mut slots = Slots::new(1, 1);
            let mut decisions = request(&mut slots, Duration::ZERO, &ids);
            for id in [ids[0], ids[3], ids[1], ids[2]] {
                assert_eq!(decisions, [Start(id)]);
                slots.handle_end(id, address(id));
                decisions = request(&mut slots, Duration::ZERO, &[]);
            }
        }
    }
}
