//! The system's resolver, on threads that nobody has to wait for: a lookup has no timeout.
//!
//! Invariant         one lookup of a name at a time, so a silent name server costs one thread for
//!                   each name, and one name never delays another.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use crate::limits::{LOOKUP_NAMES_MAX, RESOLVER_STACK_BYTES};
use crate::lock::lock;
use crate::{avahi, task};

/// Addresses with port 0, or the system's error.
type Answer = Result<Vec<SocketAddr>, String>;

/// The latest lookup of each name.
#[derive(Debug, Default)]
pub struct Lookups(Mutex<BTreeMap<String, Arc<Lookup>>>);

/// One lookup.
#[derive(Debug)]
pub struct Lookup {
    started: Instant,
    answer: OnceLock<Answer>,
    /// Stands in until there is an answer, so that a name server which is always late is of use.
    previous: Option<Answer>,
}

/// The addresses of a name. It blocks. The C library comes first, because some sites serve `.local`
/// from their name server.
///
/// # Errors
/// That of the C library, and for `NAME.local` also that of Avahi.
pub fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let system_error = match (host, port).to_socket_addrs() {
        Ok(addresses) => return Ok(addresses.collect()),
        Err(error) => error,
    };
    if !avahi::is_local_name(host) {
        return Err(system_error);
    }
    match avahi::resolve(host) {
        Ok(address) => Ok(vec![(address, port).into()]),
        Err(error) => Err(io::Error::other(format!(
            "{system_error}; avahi-daemon: {error}"
        ))),
    }
}

impl Lookups {
    /// Starts a lookup, or joins the one in progress.
    pub fn start(&self, host: &str) -> Arc<Lookup> {
        if let Ok(address) = host.parse::<IpAddr>() {
            return Lookup::new(Ok(vec![(address, 0).into()]).into(), None);
        }
        let mut all = lock(&self.0);
        let previous = match all.get(host) {
            Some(lookup) if !lookup.is_complete() => return Arc::clone(lookup),
            latest => latest.and_then(|lookup| lookup.answer.get().cloned()),
        };
        if all.len() >= LOOKUP_NAMES_MAX {
            all.retain(|_, lookup| !lookup.is_complete());
        }
        let lookup = Lookup::new(OnceLock::new(), previous);
        all.insert(host.to_owned(), Arc::clone(&lookup));
        drop(all);
        lookup.spawn(host.to_owned());
        lookup
    }
}

impl Lookup {
    fn new(answer: OnceLock<Answer>, previous: Option<Answer>) -> Arc<Self> {
        Arc::new(Self {
            started: Instant::now(),
            answer,
            previous,
        })
    }

    fn spawn(self: &Arc<Self>, host: String) {
        let lookup = Arc::clone(self);
        let builder = thread::Builder::new().name("lookup".to_owned());
        let spawned = builder.stack_size(RESOLVER_STACK_BYTES).spawn(move || {
            let found = resolve(&host, 0);
            drop(lookup.answer.set(found.map_err(|error| error.to_string())));
        });
        if let Err(error) = spawned {
            drop(self.answer.set(Err(error.to_string())));
        }
    }

    /// How long to wait before the next check.
    pub fn poll_interval(&self) -> Duration {
        Duration::from_millis(1) + (self.started.elapsed() / 64).min(Duration::from_millis(250))
    }

    /// Whether the resolver has returned.
    pub fn is_complete(&self) -> bool {
        self.answer.get().is_some()
    }

    /// Waits until the lookup is complete, or has run for `timeout`.
    pub async fn wait(&self, timeout: Duration) {
        while !self.is_complete() && self.started.elapsed() < timeout {
            task::sleep(self.poll_interval()).await;
        }
    }

    /// As [`Self::wait`], outside a shard.
    pub fn wait_blocking(&self, timeout: Duration) {
        while !self.is_complete() && self.started.elapsed() < timeout {
            thread::sleep(self.poll_interval());
        }
    }

    /// The newest answer, with this port.
    ///
    /// # Errors
    /// That of the resolver, or that it has not answered.
    pub fn addresses(&self, port: u16) -> io::Result<Vec<SocketAddr>> {
        let answer = self.answer.get().or(self.previous.as_ref()).cloned();
        let answer = answer.unwrap_or_else(|| Err("the name server does not respond".to_owned()));
        let mut addresses = answer.map_err(io::Error::other)?;
        for address in &mut addresses {
            address.set_port(port);
        }
        Ok(addresses)
    }
}
