//! The order in which the addresses of a name are tried (RFC 8305, section 4).
//!
//! An address may accept connections and still be useless: a load balancer without a backend, or an
//! IPv6 path that drops large packets. So it has failed unless the server's own protocol responds.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Mutex;

use daemon_runtime::lock::lock;

use crate::limits::{ADDRESSES_MAX, FAILED_ADDRESSES_MAX};

static FAILURES: Mutex<Failures> = Mutex::new(Failures(VecDeque::new()));

/// Addresses whose last attempt failed, the oldest failure first.
#[derive(Default)]
struct Failures(VecDeque<SocketAddr>);

/// An address that has not responded yet. If this is dropped, later attempts try that address last.
#[derive(Debug, Default)]
pub struct Unconfirmed(Option<SocketAddr>);

impl Unconfirmed {
    pub(crate) const fn new(address: SocketAddr) -> Self {
        Self(Some(address))
    }

    /// The server has responded.
    pub fn confirm(&mut self) {
        if let Some(address) = self.0.take() {
            lock(&FAILURES).remove(address);
        }
    }
}

impl Drop for Unconfirmed {
    fn drop(&mut self) {
        if let Some(address) = self.0 {
            lock(&FAILURES).insert(address);
        }
    }
}

/// Orders the resolver's answer.
pub(crate) fn order(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    lock(&FAILURES).order(addresses)
}

impl Failures {
    fn remove(&mut self, address: SocketAddr) {
        self.0.retain(|one| *one != address);
    }

    fn insert(&mut self, address: SocketAddr) {
        self.remove(address);
        if self.0.len() == FAILED_ADDRESSES_MAX {
            self.0.pop_front();
        }
        self.0.push_back(address);
    }

    /// The families alternate, beginning with the resolver's choice. Failed addresses come last.
    fn order(&self, mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
        let failed = Vec::from_iter(self.0.iter().filter(|one| addresses.contains(one)));
        addresses.retain(|one| !self.0.contains(one));
        let mut ordered: Vec<SocketAddr> = Vec::new();
        while let Some(first) = addresses.first() {
            let previous = ordered.last().map(SocketAddr::is_ipv6);
            let other = addresses.iter().find(|one| Some(one.is_ipv6()) != previous);
            let next = *other.unwrap_or(first);
            addresses.retain(|one| *one != next);
            ordered.push(next);
        }
        ordered.extend(failed);
        ordered.truncate(ADDRESSES_MAX);
        ordered
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::{ADDRESSES_MAX, FAILED_ADDRESSES_MAX, Failures};

    #[test]
    fn families_alternate_and_the_latest_failure_comes_last() {
        let all = [
            "[::1]:1",
            "[::1]:2",
            "[::1]:3",
            "127.0.0.1:4",
            "127.0.0.1:5",
            "[::1]:1",
        ];
        let all = all.map(|text| text.parse::<SocketAddr>().unwrap());
        let ports = |failures: &Failures| {
            Vec::from_iter(failures.order(all.to_vec()).iter().map(SocketAddr::port))
        };
        let mut failures = Failures::default();
        assert_eq!(ports(&failures), [1, 4, 2, 5, 3]);
        for index in [0, 3, 0] {
            failures.insert(all[index]);
        }
        assert_eq!(ports(&failures), [2, 5, 3, 4, 1]);
        failures.remove(all[0]);
        assert_eq!(ports(&failures), [1, 5, 2, 3, 4]);
    }

    #[test]
    fn addresses_beyond_the_bound_get_their_turn() {
        let all = Vec::from_iter((0..300).map(|port| SocketAddr::from(([127, 0, 0, 1], port))));
        let mut failures = Failures::default();
        for expected in all.as_chunks::<ADDRESSES_MAX>().0 {
            assert_eq!(failures.order(all.clone()), expected);
            expected.iter().for_each(|one| failures.insert(*one));
        }
        assert_eq!(failures.0.len(), FAILED_ADDRESSES_MAX);
    }
}
