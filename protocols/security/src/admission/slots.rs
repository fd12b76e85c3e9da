//! The bound on handshakes and logins in progress. Further connections wait.
//!
//! Invariants        1. a free slot goes to the waiting address that holds the fewest.
//!                   2. a slot is taken away only after [`LOGIN_SLOT_GRACE`], and only for an
//!                      address that holds at least two fewer. Slow clients of equal addresses
//!                      therefore finish, and an address cannot shorten its own penalties.

use std::cmp::Reverse;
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
    /// Each address that waits, by its number of slots and its oldest waiting connection.
    queue: BTreeSet<(usize, u64, IpAddr)>,
    /// The address of each login in progress, and when it began.
    active: BTreeMap<u64, (IpAddr, Duration)>,
}

#[derive(Debug, Default)]
struct Share {
    active_count: usize,
    waiting: BTreeSet<u64>,
}

impl Slots {
    /// `capacity` slots, of which one address gets at most `per_origin_max`.
    #[must_use]
    pub const fn new(capacity: usize, per_origin_max: usize) -> Self {
        Self {
            capacity,
            per_origin_max,
            origins: BTreeMap::new(),
            queue: BTreeSet::new(),
            active: BTreeMap::new(),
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
        let was_active = self.active.remove(&id).is_some();
        self.update(origin(address), |share| {
            share.waiting.remove(&id);
            share.active_count -= usize::from(was_active);
        });
    }

    /// The next decision. To be called after every input, and periodically while connections wait.
    pub fn poll(&mut self, now: Duration) -> Option<Decision> {
        let (held, id, origin) = *self.queue.first()?;
        if held >= self.per_origin_max {
            return None;
        }
        if self.active.len() >= self.capacity {
            let (evicted, origin) = self.evictable(now, held + 2)?;
            self.handle_end(evicted, origin);
            return Some(Decision::Evict(evicted));
        }
        self.active.insert(id, (origin, now));
        self.update(origin, |share| {
            share.waiting.remove(&id);
            share.active_count += 1;
        });
        Some(Decision::Start(id))
    }

    /// The oldest login of the address that holds the most, among those past their grace period.
    fn evictable(&self, now: Duration, held_min: usize) -> Option<(u64, IpAddr)> {
        let ranked = self.active.iter().filter_map(|(id, (origin, since))| {
            let held = self.origins.get(origin)?.active_count;
            let is_evictable = held >= held_min && now >= *since + LOGIN_SLOT_GRACE;
            is_evictable.then_some((held, Reverse(*id), *origin))
        });
        ranked.max().map(|(_, Reverse(id), origin)| (id, origin))
    }

    /// Changes the share of one address, and keeps the queue in step.
    fn update(&mut self, origin: IpAddr, change: impl FnOnce(&mut Share)) {
        let position = |share: &Share| Some((share.active_count, *share.waiting.first()?, origin));
        let mut share = self.origins.remove(&origin).unwrap_or_default();
        if let Some(position) = position(&share) {
            self.queue.remove(&position);
        }
        change(&mut share);
        self.queue.extend(position(&share));
        if share.active_count > 0 || !share.waiting.is_empty() {
            self.origins.insert(origin, share);
        }
        debug_assert!(self.active.len() <= self.capacity);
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
        assert_eq!(started, [Start(10), Start(11)]);
        assert_eq!(request(&mut slots, LOGIN_SLOT_GRACE, &[20]), [Start(20)]);
        slots.handle_end(11, address(11));
        assert_eq!(request(&mut slots, LOGIN_SLOT_GRACE, &[]), [Start(12)]);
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
}
