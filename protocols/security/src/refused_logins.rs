//! The latest refused logins of one node, for the web page. They are kept in memory only.

use std::collections::VecDeque;
use std::net::IpAddr;

/// Entries in the list, each with at most about 1 kB. Above it, the oldest entry is dropped.
pub const ENTRIES_MAX: usize = 1000;

/// Characters that are kept of a name that a client has claimed.
const NAME_CHARACTERS_MAX: usize = 64;

/// Who tried to log in, and why that failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// The client's address. It has no port, because each attempt uses another.
    pub address: IpAddr,
    /// The MQTT client id; empty for other protocols.
    pub client_id: String,
    /// The claimed user name; empty if there was none.
    pub user: String,
    /// The name of the listener.
    pub listener: String,
    /// Why the login was refused.
    pub reason: String,
}

/// All refusals of equal attempts.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The attempt.
    pub attempt: Attempt,
    /// How often it was refused.
    pub count: u64,
    /// When it was last refused.
    pub last_ms: i64,
}

/// The list, with the latest refusal first.
#[derive(Debug, Default)]
pub struct RefusedLogins(VecDeque<Entry>);

impl RefusedLogins {
    /// Counts a refusal. A client that keeps retrying takes one entry.
    pub fn handle_refusal(&mut self, now_ms: i64, mut attempt: Attempt) {
        for name in [&mut attempt.client_id, &mut attempt.user] {
            *name = name.chars().take(NAME_CHARACTERS_MAX).collect();
        }
        let position = self.0.iter().position(|entry| entry.attempt == attempt);
        let earlier = position.and_then(|position| self.0.remove(position));
        self.0.truncate(ENTRIES_MAX - 1);
        self.0.push_front(Entry {
            attempt,
            count: earlier.map_or(0, |entry| entry.count) + 1,
            last_ms: now_ms,
        });
    }

    /// The entries, with the latest refusal first.
    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.0.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::{Attempt, ENTRIES_MAX, RefusedLogins};

    fn attempt(user: &str) -> Attempt {
        Attempt {
            address: [10, 0, 0, 7].into(),
            client_id: "x".repeat(8000),
            user: user.to_owned(),
            listener: "sensors".to_owned(),
            reason: "wrong password".to_owned(),
        }
    }

    #[test]
    fn a_client_that_keeps_retrying_stays_in_a_bounded_list() {
        let mut list = RefusedLogins::default();
        for now_ms in 0..1500 {
            list.handle_refusal(now_ms, attempt(&now_ms.to_string()));
            list.handle_refusal(now_ms, attempt("pump"));
        }
        assert_eq!(list.entries().count(), ENTRIES_MAX);
        let first = list.entries().next().unwrap();
        assert_eq!((first.count, first.last_ms), (1500, 1499));
        assert_eq!(first.attempt.client_id.len(), 64);
    }
}
