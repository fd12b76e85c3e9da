//! Finds the addresses of peers and listeners by name and by what worked last, and stores those.
//!
//! What it is not    the order of the addresses: that is `cluster::addresses`.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use cluster::addresses::{AddressBook, Subject};
use daemon_config::HostPort;
use daemon_runtime::data_directory::{read_addresses, write_addresses};
use daemon_runtime::limits::RESOLVER_STACK_BYTES;
use daemon_runtime::lock::lock;
use daemon_runtime::lookups::{Lookup, Lookups};
use tracing::warn;

use super::limits::{ADDRESSES_RETRY_PAUSE, LOOKUP_WAIT, LOOKUP_WAIT_MAX};

/// What a process knows of names and addresses.
#[derive(Debug, Default)]
pub struct Resolver {
    pub(super) lookups: Lookups,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    book: AddressBook,
    /// The data directory, once this process may write to it.
    root: Option<PathBuf>,
    /// The lines of the file; `None` if it is corrupt.
    stored: Option<String>,
    is_storing: bool,
}

/// The addresses at which a peer may be.
pub(super) struct Candidates {
    pub(super) addresses: Vec<SocketAddr>,
    /// Those that need no warning when they work.
    pub(super) expected: Vec<SocketAddr>,
}

impl Candidates {
    /// The time for one connection, so that a dead address leaves time for the next.
    pub(super) fn share_of(&self, timeout: Duration) -> Duration {
        match self.addresses.len() {
            0 | 1 => timeout,
            _ => timeout / 2,
        }
    }
}

impl Resolver {
    /// Reads what a data directory remembers. It need not exist, and is not changed.
    pub fn load(data_directory: &Path) -> Arc<Self> {
        let resolver = Arc::new(Self::default());
        match read_addresses(data_directory) {
            Ok(lines) => lock(&resolver.state).book = AddressBook::decode(&lines),
            Err(error) => warn!(%error, "ignoring sluice.addresses; names must resolve once more"),
        }
        resolver
    }

    /// Keeps the addresses in this data directory from now on. The caller holds its lock.
    pub fn store_in(self: &Arc<Self>, root: &Path) {
        let stored = read_addresses(root).ok();
        let mut state = lock(&self.state);
        (state.root, state.stored) = (Some(root.to_owned()), stored);
        self.store_if_changed(&mut state);
    }

    /// The addresses that a listener tries to bind. Blocks.
    ///
    /// # Errors
    /// The name does not resolve, and this machine has no address that is remembered for it.
    pub fn listen_addresses(&self, address: &HostPort) -> io::Result<Vec<SocketAddr>> {
        let subject = Subject::Listener(address.host.clone());
        let fallback = |resolved: &[SocketAddr]| {
            lock(&self.state)
                .book
                .listener_fallback(&subject, resolved, is_own)
        };
        let lookup = self.lookups.start(&address.host);
        lookup.wait_blocking(lookup_wait(fallback(&[]).is_some()));
        let resolved = lookup.addresses(address.port);
        let Some(mut worked) = fallback(resolved.as_deref().unwrap_or_default()) else {
            return resolved;
        };
        worked.set_port(address.port);
        warn!(%address, %worked, "the name does not resolve to this machine; using its last address");
        Ok(vec![worked])
    }

    /// Remembers the address that a listener has bound.
    pub fn handle_bound(self: &Arc<Self>, address: &HostPort, mut bound: SocketAddr) {
        if needs_name_server(address) {
            bound.set_port(0);
            self.update(|book| book.handle_success(Subject::Listener(address.host.clone()), bound));
        }
    }

    /// Remembers that the listener `key` has started with this address.
    pub fn handle_served(self: &Arc<Self>, key: &str, address: &HostPort, mut bound: SocketAddr) {
        bound.set_port(address.port);
        self.update(|book| book.handle_success(served(key, address), bound));
    }

    /// What the listener `key` has bound when it last started with this address.
    pub fn served_at(&self, key: &str, address: &HostPort) -> Option<SocketAddr> {
        self.worked(&served(key, address))
    }

    /// Notes where the member that advertises `address` has connected from.
    pub(super) fn handle_caller(self: &Arc<Self>, address: &HostPort, mut source: SocketAddr) {
        source.set_ip(source.ip().to_canonical());
        source.set_port(address.port);
        // Connections within one machine have this source, wherever their node listens.
        if !source.ip().is_loopback() {
            self.update(|book| book.handle_hint(peer(address), source));
        }
    }

    /// Where to look for the node that advertises `address`. A late answer serves the next attempt.
    pub(super) async fn candidates(&self, address: &HostPort) -> io::Result<Candidates> {
        let current = lock(&self.state).book.current(&peer(address));
        if let Some(current) = current {
            return Ok(Candidates {
                addresses: vec![current],
                expected: vec![current],
            });
        }
        let lookup = self.lookups.start(&address.host);
        lookup.wait(LOOKUP_WAIT).await;
        self.candidates_after(address, &lookup)
    }

    /// As [`Self::candidates`], outside a shard. It waits for a name that has no other address.
    pub(super) fn candidates_blocking(
        &self,
        address: &HostPort,
        timeout: Duration,
    ) -> io::Result<Candidates> {
        let lookup = self.lookups.start(&address.host);
        lookup.wait_blocking(LOOKUP_WAIT);
        self.candidates_after(address, &lookup).or_else(|_| {
            lookup.wait_blocking(timeout);
            self.candidates_after(address, &lookup)
        })
    }

    fn candidates_after(&self, address: &HostPort, lookup: &Lookup) -> io::Result<Candidates> {
        let resolved = lookup.addresses(address.port);
        let expected = resolved.as_deref().unwrap_or_default().to_vec();
        let addresses = lock(&self.state).book.candidates(&peer(address), &expected);
        match resolved {
            Err(error) if addresses.is_empty() => Err(error),
            Ok(_) | Err(_) => Ok(Candidates {
                addresses,
                expected,
            }),
        }
    }

    pub(super) fn worked(&self, subject: &Subject) -> Option<SocketAddr> {
        lock(&self.state).book.worked(subject)
    }

    /// Changes the book, and its file in the background.
    pub(super) fn update(self: &Arc<Self>, change: impl FnOnce(&mut AddressBook)) {
        let mut state = lock(&self.state);
        change(&mut state.book);
        self.store_if_changed(&mut state);
    }

    fn store_if_changed(self: &Arc<Self>, state: &mut State) {
        if !state.is_storing && state.unstored().is_some() {
            let resolver = Arc::clone(self);
            let builder = thread::Builder::new().name("addresses".to_owned());
            let spawned = builder
                .stack_size(RESOLVER_STACK_BYTES)
                .spawn(move || resolver.store());
            let spawned =
                spawned.inspect_err(|error| warn!(%error, "failed to write sluice.addresses"));
            state.is_storing = spawned.is_ok();
        }
    }

    /// Writes until the file is up to date.
    fn store(&self) {
        let mut has_warned = false;
        loop {
            let mut state = lock(&self.state);
            let Some((root, lines)) = state.unstored() else {
                state.is_storing = false;
                return;
            };
            drop(state);
            let written = write_addresses(&root, &lines);
            lock(&self.state).stored = written.is_ok().then_some(lines);
            if let Err(error) = written {
                if !std::mem::replace(&mut has_warned, true) {
                    warn!(%error, "failed to write sluice.addresses; retrying");
                }
                thread::sleep(ADDRESSES_RETRY_PAUSE);
            }
        }
    }
}

impl State {
    fn unstored(&self) -> Option<(PathBuf, String)> {
        let lines = Some(self.book.encode()).filter(|lines| self.stored.as_ref() != Some(lines));
        self.root.clone().zip(lines)
    }
}

fn served(key: &str, address: &HostPort) -> Subject {
    Subject::Served(format!("{key}={address}"))
}

pub(super) fn peer(address: &HostPort) -> Subject {
    Subject::Peer(address.to_string())
}

pub(super) fn needs_name_server(address: &HostPort) -> bool {
    address.host.parse::<IpAddr>().is_err() && !address.is_loopback()
}

/// How long a start waits for a name.
pub(super) const fn lookup_wait(has_fallback: bool) -> Duration {
    if has_fallback {
        LOOKUP_WAIT
    } else {
        LOOKUP_WAIT_MAX
    }
}

/// Whether this machine has the address.
pub(super) fn is_own(address: &SocketAddr) -> bool {
    let mut address = *address;
    address.set_port(0);
    UdpSocket::bind(address).is_ok()
}

/// Whether this machine certainly lacks the address, as while its interface is down.
pub fn is_absent(address: &SocketAddr) -> bool {
    let mut address = *address;
    address.set_port(0);
    UdpSocket::bind(address).is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable)
}
