//! Slows down guessing: each failed login from an address is delayed longer than the one before.
//!
//! The daemon bounds the logins in progress per address and keeps a failed one in progress for its
//! delay, so a client that hangs up gains nothing. Names are not counted: nobody can lock a user
//! out.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use crate::limits::{PENALTY_ADDRESSES_MAX, PENALTY_MAX, PENALTY_MEMORY, PENALTY_MIN};

/// The last delay of each address, and when it was imposed.
#[derive(Debug, Default)]
pub struct Penalties(BTreeMap<IpAddr, (Duration, Duration)>);

/// What counts as one origin: an IPv4 address, or an IPv6 /64, all of which one host can use.
#[must_use]
pub fn origin(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address @ IpAddr::V4(_) => address,
    }
}

impl Penalties {
    /// Counts a failed login and returns how long to delay its response.
    pub fn handle_failure(&mut self, now: Duration, address: IpAddr) -> Duration {
        let is_recent = |at: Duration| now < at + PENALTY_MEMORY;
        let earlier = self
            .0
            .remove(&origin(address))
            .filter(|(_, at)| is_recent(*at));
        if self.0.len() >= PENALTY_ADDRESSES_MAX {
            self.0.retain(|_, (_, at)| is_recent(*at));
        }
        if self.0.len() >= PENALTY_ADDRESSES_MAX {
            return PENALTY_MAX;
        }
        let delay = earlier.map_or(PENALTY_MIN, |(delay, _)| (delay * 2).min(PENALTY_MAX));
        self.0.insert(origin(address), (delay, now));
        delay
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::time::Duration;

    use super::{PENALTY_ADDRESSES_MAX, PENALTY_MAX, PENALTY_MEMORY, PENALTY_MIN, Penalties};

    #[test]
    fn the_delay_doubles_per_network_and_is_forgotten() {
        let mut penalties = Penalties::default();
        let mut fail = |now, address: &str| penalties.handle_failure(now, address.parse().unwrap());
        let delays = [1, 2, 3, 4, 5, 6, 7].map(|n| fail(Duration::ZERO, &format!("fd00::{n}")));
        assert_eq!(
            delays.map(|one| one.as_millis()),
            [100, 200, 400, 800, 1600, 3000, 3000]
        );
        assert_eq!(fail(Duration::ZERO, "fd01::1"), PENALTY_MIN);
        assert_eq!(fail(PENALTY_MEMORY, "fd00::1"), PENALTY_MIN);
    }

    #[test]
    fn many_addresses_neither_grow_the_table_nor_escape_the_delay() {
        let mut penalties = Penalties::default();
        let fail = |n| penalties.handle_failure(Duration::ZERO, Ipv4Addr::from_bits(n).into());
        assert_eq!(
            (0..4100).map(fail).collect::<Vec<_>>().pop(),
            Some(PENALTY_MAX)
        );
        assert_eq!(penalties.0.len(), PENALTY_ADDRESSES_MAX);
    }
}
