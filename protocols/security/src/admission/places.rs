//! The bound on open connections that have not authenticated.
//!
//! Invariant: a connection whose handshake or login is in progress is evicted only for an address
//! that holds at least two fewer. Otherwise a crowd that retries would evict each of its members
//! before it has finished.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::penalty::origin;

/// Orders the connections of an address: the first one is evicted first.
type Position = (Stage, u64);

/// Orders addresses by their number of places, then by their first connection.
type Rank = (usize, Reverse<Position>, IpAddr);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Waiting,
    InProgress,
}

/// Connections by address. `T` tells the caller where to find one.
#[derive(Debug)]
pub struct Places<T> {
    origins: BTreeMap<IpAddr, BTreeMap<Position, T>>,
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
    /// Adds a connection. Above `capacity` it returns one to close, which may be the new one.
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
        let replaced = self.update(origin(address), |held| {
            held.insert((Stage::Waiting, id), value)
        });
        assert!(replaced.is_none(), "connection {id} was accepted twice");
        (self.count > capacity.max(1)).then(|| self.evict(1))?
    }

    /// A connection has begun its handshake or its login. One that was evicted is ignored.
    pub fn handle_start(&mut self, id: u64, address: IpAddr) {
        self.update(origin(address), |held| {
            if let Some(value) = held.remove(&(Stage::Waiting, id)) {
                held.insert((Stage::InProgress, id), value);
            }
        });
    }

    /// A connection has authenticated or ended. One that was evicted is ignored.
    pub fn handle_end(&mut self, id: u64, address: IpAddr) {
        self.update(origin(address), |held| {
            held.remove(&(Stage::Waiting, id));
            held.remove(&(Stage::InProgress, id));
        });
    }

    /// A client at `address` meets the limit on all connections: returns one to close, if an
    /// address holds several places. Clients that compete for the last connection do not evict each
    /// other.
    pub fn handle_connection_limit(&mut self, address: IpAddr) -> Option<(u64, T)> {
        let (_, Reverse((stage, _)), _) = *self.ranking.last()?;
        let own_count = self.origins.get(&origin(address)).map_or(0, BTreeMap::len);
        match stage {
            Stage::Waiting => self.evict(2),
            Stage::InProgress => self.evict(own_count + 2),
        }
    }

    /// The number of places that are taken.
    #[must_use]
    pub const fn count(&self) -> usize {
        self.count
    }

    fn evict(&mut self, held_min: usize) -> Option<(u64, T)> {
        let (held, _, origin) = *self.ranking.last()?;
        if held < held_min {
            return None;
        }
        let ((_, id), value) = self.update(origin, BTreeMap::pop_first)?;
        Some((id, value))
    }

    /// Changes the connections of one address, and keeps the ranking and the count in step.
    fn update<R>(
        &mut self,
        origin: IpAddr,
        change: impl FnOnce(&mut BTreeMap<Position, T>) -> R,
    ) -> R {
        let rank = |held: &BTreeMap<Position, T>| {
            Some((held.len(), Reverse(*held.keys().next()?), origin))
        };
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
        let address = "10.0.0.2".parse().unwrap();
        assert_eq!(places.handle_connection_limit(address), Some((1, ())));
        assert_eq!(places.handle_connection_limit(address), None);
    }

    #[test]
    fn a_login_in_progress_gives_way_only_to_an_address_with_two_fewer() {
        let mut places = Places::default();
        let crowd = "10.0.0.1".parse().unwrap();
        for id in 0..4 {
            assert_eq!(accept(&mut places, id, "10.0.0.1"), None);
            places.handle_start(id, crowd);
        }
        assert_eq!(accept(&mut places, 4, "10.0.0.1"), Some(4));
        assert_eq!(places.handle_connection_limit(crowd), None);
        assert_eq!(accept(&mut places, 5, "10.0.0.2"), Some(0));
        let other = "10.0.0.3".parse().unwrap();
        assert_eq!(places.handle_connection_limit(other), Some((1, ())));
        places.handle_end(2, crowd);
        assert_eq!(accept(&mut places, 6, "10.0.0.3"), None);
        assert_eq!(accept(&mut places, 7, "10.0.0.4"), None);
        assert_eq!(accept(&mut places, 8, "10.0.0.5"), Some(5));
    }
}
