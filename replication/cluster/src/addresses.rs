//! Where to connect to a node, and where to listen, when names resolve wrongly, late or not at all.
//!
//! Invariants        1. an address is only a candidate: the handshake decides who is there.
//!                   2. after a failure or a restart the name comes first, so a remembered address
//!                      never hides a correct answer.
//! Layout            docs/formats/data-directory.md

use std::collections::BTreeMap;
use std::net::SocketAddr;

use kafka_lite::order::StableSort;

/// Entries of a book: many times the nodes and listeners of a site. Above it, one is evicted.
pub const ENTRIES_MAX: usize = 128;

/// What an address is remembered for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// The node that advertises this `HOST:PORT`.
    Peer(String),
    /// This host in the address of a listener.
    Listener(String),
    /// The address that this node derives from its seeds, of which this is the first name.
    Advertised(String),
    /// The listener of a single node that has started with this `KEY=HOST:PORT`.
    Served(String),
}

/// The addresses that worked last.
#[derive(Debug, Default)]
pub struct AddressBook {
    entries: BTreeMap<Subject, Entry>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Entry {
    worked: Option<SocketAddr>,
    /// `worked` has worked in this process, and has not failed since.
    is_current: bool,
    /// Where the node was seen last. Behind address translation it cannot be reached there.
    hint: Option<SocketAddr>,
}

impl AddressBook {
    /// Reads what [`Self::encode`] wrote, skipping the lines that it does not understand.
    #[must_use]
    pub fn decode(text: &str) -> Self {
        let mut book = Self::default();
        for (subject, address) in text.lines().filter_map(decode_line) {
            book.entry(subject).worked = Some(address);
        }
        book
    }

    /// One line for each address that the configuration does not state already.
    #[must_use]
    pub fn encode(&self) -> String {
        let lines = self.entries.iter().filter_map(|(subject, entry)| {
            let (kind, name) = match subject {
                Subject::Peer(name) => ("peer", name),
                Subject::Listener(name) => ("listener", name),
                Subject::Advertised(name) => ("advertised", name),
                Subject::Served(name) => ("served", name),
            };
            let address = entry.worked.filter(|one| name.parse() != Ok(*one))?;
            Some(format!("{kind} {name} {address}\n"))
        });
        lines.collect()
    }

    /// The address that worked last.
    #[must_use]
    pub fn worked(&self, subject: &Subject) -> Option<SocketAddr> {
        self.entries.get(subject)?.worked
    }

    /// The address that can be used without a lookup.
    #[must_use]
    pub fn current(&self, subject: &Subject) -> Option<SocketAddr> {
        self.entries
            .get(subject)
            .filter(|entry| entry.is_current)?
            .worked
    }

    /// The addresses to try, in order. Loopback comes last, since name servers use it for "none".
    #[must_use]
    pub fn candidates(&self, subject: &Subject, resolved: &[SocketAddr]) -> Vec<SocketAddr> {
        let entry = self.entries.get(subject).copied().unwrap_or_default();
        let mut candidates = Vec::new();
        for address in resolved.iter().chain(&entry.worked).chain(&entry.hint) {
            if !candidates.contains(address) {
                candidates.push(*address);
            }
        }
        candidates.stable_sort_by_key(|address| !is_routable(address));
        candidates
    }

    /// The remembered address of a listener, if it is to be used instead of `resolved`. `is_own`
    /// says whether this machine has an address.
    #[must_use]
    pub fn listener_fallback(
        &self,
        subject: &Subject,
        resolved: &[SocketAddr],
        is_own: impl Fn(&SocketAddr) -> bool,
    ) -> Option<SocketAddr> {
        let worked = self.worked(subject).filter(&is_own)?;
        let is_usable = |one| is_own(one) && (is_routable(one) || !is_routable(&worked));
        (!resolved.iter().any(is_usable)).then_some(worked)
    }

    /// The subject was found at `address`.
    pub fn handle_success(&mut self, subject: Subject, address: SocketAddr) {
        let entry = self.entry(subject);
        (entry.worked, entry.is_current) = (Some(address), true);
    }

    /// The subject was not found at `address`.
    pub fn handle_failure(&mut self, subject: &Subject, address: SocketAddr) {
        if let Some(entry) = self.entries.get_mut(subject) {
            entry.is_current &= entry.worked != Some(address);
        }
    }

    /// The node has connected from `address`, or has responded there under another name.
    pub fn handle_hint(&mut self, subject: Subject, address: SocketAddr) {
        self.entry(subject).hint = Some(address);
    }

    /// The data directory is a copy. Its names may mean other machines now, and it must not
    /// contact the peers of its original.
    pub fn handle_copied(&mut self) {
        for entry in self.entries.values_mut().filter(|entry| !entry.is_current) {
            entry.worked = None;
        }
    }

    fn entry(&mut self, subject: Subject) -> &mut Entry {
        if self.entries.len() >= ENTRIES_MAX && !self.entries.contains_key(&subject) {
            let evicted = self
                .entries
                .iter()
                .min_by_key(|(_, one)| (one.is_current, one.hint.is_some()));
            if let Some(evicted) = evicted.map(|(subject, _)| subject.clone()) {
                self.entries.remove(&evicted);
            }
        }
        self.entries.entry(subject).or_default()
    }
}

fn is_routable(address: &SocketAddr) -> bool {
    !address.ip().is_loopback() && !address.ip().is_unspecified()
}

fn decode_line(line: &str) -> Option<(Subject, SocketAddr)> {
    let mut words = line.split(' ');
    let subject = match words.next()? {
        "peer" => Subject::Peer,
        "listener" => Subject::Listener,
        "advertised" => Subject::Advertised,
        "served" => Subject::Served,
        _ => return None,
    };
    Some((
        subject(words.next()?.to_owned()),
        words.next()?.parse().ok()?,
    ))
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::{AddressBook, ENTRIES_MAX, Subject};

    fn at(host: u8) -> SocketAddr {
        ([10, 0, 0, host], 7).into()
    }

    fn loopback() -> SocketAddr {
        ([127, 0, 1, 1], 7).into()
    }

    fn peer() -> Subject {
        Subject::Peer("gw2:7".to_owned())
    }

    #[test]
    fn the_name_comes_first_once_the_address_in_use_has_failed() {
        let mut book = AddressBook::default();
        book.handle_success(peer(), at(2));
        book.handle_hint(peer(), at(3));
        book.handle_failure(&peer(), at(1));
        assert_eq!(book.current(&peer()), Some(at(2)));
        book.handle_failure(&peer(), at(2));
        assert_eq!(book.current(&peer()), None);
        assert_eq!(book.candidates(&peer(), &[at(1)]), [at(1), at(2), at(3)]);
        assert_eq!(
            book.candidates(&peer(), &[loopback(), at(3)]),
            [at(3), at(2), loopback()]
        );
    }

    #[test]
    fn a_restart_keeps_the_addresses_of_names_unless_the_directory_is_a_copy() {
        let mut book = AddressBook::default();
        book.handle_success(Subject::Peer(at(1).to_string()), at(1));
        book.handle_success(peer(), "[fe80::2%3]:7".parse().unwrap());
        book.handle_hint(peer(), at(3));
        let text = "peer gw2:7 [fe80::2%3]:7\n";
        assert_eq!(book.encode(), text);
        let mut book = AddressBook::decode(&format!("later a 10.0.0.1:1\npeer\n{text}"));
        assert_eq!(
            (book.encode().as_str(), book.current(&peer())),
            (text, None)
        );
        book.handle_copied();
        assert_eq!(book.candidates(&peer(), &[]), []);
    }

    #[test]
    fn a_listener_falls_back_only_from_an_answer_that_it_cannot_use() {
        let book = AddressBook::decode("listener gw1 10.0.0.1:7\n");
        let subject = Subject::Listener("gw1".to_owned());
        let fallback = |resolved: &[SocketAddr], foreign| {
            book.listener_fallback(&subject, resolved, |one| *one != at(foreign))
        };
        for resolved in [&[][..], &[at(9)], &[loopback()]] {
            assert_eq!(fallback(resolved, 9), Some(at(1)));
        }
        assert_eq!(fallback(&[at(9), at(2)], 9), None);
        assert_eq!(fallback(&[], 1), None);
    }

    #[test]
    fn a_full_book_keeps_the_addresses_in_use() {
        let mut book = AddressBook::default();
        book.handle_success(peer(), at(2));
        for number in 0..2 * ENTRIES_MAX {
            book.handle_hint(Subject::Peer(format!("old{number}:7")), at(3));
        }
        assert_eq!(
            (book.entries.len(), book.current(&peer())),
            (ENTRIES_MAX, Some(at(2)))
        );
    }
}
