//! The bound on open connections that have not authenticated. A new one is never refused.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::penalty::origin;

/// Orders addresses by their number of places, then by the age of their oldest connection.
type Rank = (usize, Reverse<u64>, IpAddr);

/// Connections by address. `T` tells the caller where to find one.
#[derive(Debug)]
pub struct Places<T> {
    origins: BTreeMap<IpAddr, BTreeMap<u64, T>>,
    ranking: BTreeSet<Rank>,
    count: usize,
}

impl<T> Default for Places<T> {
    fn default() -> Self {
        Self {
            origins: BTreeMap::new(),
            ranking: BTreeSet::new(),
            count: 0,
        }
    }
}

impl<T> Places<T> {
    /// Adds a connection. Above `capacity` it returns an older one, which must be closed.
    ///
    /// # Panics
    /// If `id` has a place already.
    pub fn handle_accept(
        &mut self,
        capacity: usize,
        id: u64,
        address: IpAddr,
        value: T,
    ) -> Option<(u64, T)> {
        let replaced = self.update(origin(address), |held| held.insert(id, value));
        assert!(replaced.is_none(), "connection {id} was accepted twice");
        (self.count > capacity.max(1)).then(|| self.evict(1))?
    }

    /// A connection has authenticated or ended. One that was evicted is ignored.
    pub fn handle_end(&mut self, id: u64, address: IpAddr) {
        self.update(origin(address), |held| held.remove(&id));
    }

    /// The broker's limit on all connections is reached: returns one to close, if an address holds
    /// several places. Clients that compete for the last connection do not evict each other.
    pub fn handle_connection_limit(&mut self) -> Option<(u64, T)> {
        self.evict(2)
    }

    /// The number of places that are taken.
    #[must_use]
    pub const fn count(&self) -> usize {
        self.count
    }

    fn evict(&mut self, held_min: usize) -> Option<(u64, T)> {
        let (held, _, origin) = *self.ranking.last()?;
        (held >= held_min).then(|| self.update(origin, BTreeMap::pop_first))?
    }

    /// Changes the connections of one address, and keeps the ranking and the count in step.
    fn update<R>(&mut self, origin: IpAddr, change: impl FnOnce(&mut BTreeMap<u64, T>) -> R) -> R {
        let rank =
            |held: &BTreeMap<u64, T>| Some((held.len(), Reverse(*held.keys().next()?), origin));
        let mut held = self.origins.remove(&origin).unwrap_or_default();
        if let Some(rank) = rank(&held) {
            self.ranking.remove(&rank);
        }
        self.count -= held.len();
        let result = change(&mut held);
        self.count += held.len();
        if let Some(rank) = rank(&held) {
            self.ranking.insert(rank);
            self.origins.insert(origin, held);
        }
        debug_assert_eq!(self.ranking.len(), self.origins.len());
        result
    }
}

#[cfg(test)]
mod tests {
    use super::Places;

    fn accept(places: &mut Places<()>, id: u64, address: &str) -> Option<u64> {
        let evicted = places.handle_accept(4, id, address.parse().unwrap(), ());
        evicted.map(|(id, ())| id)
    }

    #[test]
    fn a_flood_from_one_network_evicts_only_its_own_oldest() {
        let mut places = Places::default();
        assert_eq!(accept(&mut places, 0, "10.0.0.1"), None);
        let flood = (1..100).filter_map(|id| accept(&mut places, id, &format!("fd00::{id}")));
        assert_eq!(flood.collect::<Vec<_>>(), (1..97).collect::<Vec<_>>());
        assert_eq!(accept(&mut places, 100, "10.0.0.2"), Some(97));
        assert_eq!(places.count(), 4);
    }

    #[test]
    fn among_equals_the_oldest_is_evicted_and_never_the_new_one() {
        let mut places = Places::default();
        let all = (0..7).filter_map(|id| accept(&mut places, id, &format!("10.0.0.{}", 9 - id)));
        assert_eq!(all.collect::<Vec<_>>(), [0, 1, 2]);
        for id in 0..7 {
            places.handle_end(id, format!("10.0.0.{}", 9 - id).parse().unwrap());
        }
        assert_eq!((places.count(), places.origins.len()), (0, 0));
    }

    #[test]
    fn the_connection_limit_leaves_every_address_one_place() {
        let mut places = Places::default();
        for (id, address) in [(0, "10.0.0.1"), (1, "10.0.0.2"), (2, "::ffff:10.0.0.2")] {
            assert_eq!(accept(&mut places, id, address), None);
        }
        assert_eq!(places.handle_connection_limit(), Some((1, ())));
        assert_eq!(places.handle_connection_limit(), None);
    }
}
