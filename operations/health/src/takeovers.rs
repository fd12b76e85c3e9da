//! Finds MQTT devices that share a client id, and so keep disconnecting each other.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use crate::limits::{
    CLIENT_ID_CHARS_MAX, REFUSAL_WARNING_TIME, TAKEOVER_IDS_MAX, TAKEOVER_PAUSE_MAX, TAKEOVERS_MIN,
};
use crate::{Facts, Finding};

/// The recent takeovers of the client ids that one shard owns.
#[derive(Debug, Default)]
pub struct Takeovers(BTreeMap<String, Contest>);

/// The takeovers of one client id in a row.
#[derive(Clone, Copy, Debug)]
pub struct Contest {
    count: u64,
    last_at: Duration,
    /// Of the last two takeovers, the newest first.
    addresses: [IpAddr; 2],
}

impl Contest {
    fn is_warning(&self, now: Duration) -> bool {
        self.count >= TAKEOVERS_MIN && now < self.last_at + REFUSAL_WARNING_TIME
    }
}

impl Takeovers {
    /// A client at `address` replaces an open connection. Returns whether this starts a warning.
    pub fn handle_takeover(&mut self, now: Duration, client_id: &str, address: IpAddr) -> bool {
        let id: String = client_id.chars().take(CLIENT_ID_CHARS_MAX).collect();
        if self.0.len() >= TAKEOVER_IDS_MAX && !self.0.contains_key(&id) {
            (self.0).retain(|_, one| one.is_warning(now) || now < one.last_at + TAKEOVER_PAUSE_MAX);
            if self.0.len() >= TAKEOVER_IDS_MAX {
                return false;
            }
        }
        let contest = self.0.entry(id).or_insert(Contest {
            count: 0,
            last_at: now,
            addresses: [address; 2],
        });
        let [last, before] = contest.addresses;
        let pause_max = match address != last && address == before {
            true => REFUSAL_WARNING_TIME,
            false => TAKEOVER_PAUSE_MAX,
        };
        if now > contest.last_at + pause_max {
            contest.count = 0;
        }
        contest.count += 1;
        (contest.last_at, contest.addresses) = (now, [address, last]);
        contest.count == TAKEOVERS_MIN
    }

    /// The client ids that are a warning.
    pub fn contested(&self, now: Duration) -> Vec<(String, Contest)> {
        let contested = self.0.iter().filter(|(_, one)| one.is_warning(now));
        contested.map(|(id, one)| (id.clone(), *one)).collect()
    }
}

pub(crate) fn examine(facts: &Facts) -> Option<Finding> {
    let all = || facts.shards.iter().flat_map(|one| &one.contested_ids);
    let (id, contest) = all().max_by_key(|(_, one)| one.count)?;
    let (count, [last, before]) = (contest.count, contest.addresses);
    let mut detail = format!(
        "MQTT clients at {before} and {last} share the client id {id}, and have disconnected each \
         other {count} times"
    );
    if let others @ 1.. = all().count() - 1 {
        detail = format!("{detail} (and {others} more ids)");
    }
    let advice = "give each device its own client id, or let a device that sleeps disconnect first";
    Some(Finding::warning("client ids", detail).advise(advice))
}

#[cfg(test)]
mod tests {
    use super::{Duration, TAKEOVER_IDS_MAX, Takeovers};

    fn contested(ids: u32, rounds: u8, pause_seconds: u64, addresses: u8) -> usize {
        let (mut takeovers, mut now) = (Takeovers::default(), Duration::ZERO);
        for round in 0..rounds {
            now += Duration::from_secs(pause_seconds);
            for id in 0..ids {
                let address = [10, 0, 0, round % addresses].into();
                takeovers.handle_takeover(now, &id.to_string(), address);
            }
        }
        assert!(
            takeovers
                .contested(now + Duration::from_secs(300))
                .is_empty()
        );
        takeovers.contested(now).len()
    }

    #[test]
    fn twins_are_found_and_a_device_that_reconnects_is_not() {
        assert_eq!(contested(1, 10, 1, 1), 1);
        assert_eq!(contested(1, 12, 120, 2), 1);
        assert_eq!(contested(1, 9, 1, 1), 0);
        assert_eq!(contested(1, 100, 60, 1), 0);
        assert_eq!(contested(1, 100, 60, 100), 0);
    }

    #[test]
    fn a_cloned_fleet_is_found_in_bounded_memory() {
        assert_eq!(contested(1000, 10, 1, 2), TAKEOVER_IDS_MAX);
    }
}
