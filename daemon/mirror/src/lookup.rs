//! The addresses of brokers of the centre.
//!
//! What it is        the system's resolver, on threads of its own: during an outage it blocks for
//!                   tens of seconds, and the disk must not wait for it.
//! Invariants        1. one lookup of a name at a time: who asks meanwhile gets the same answer,
//!                   so that a mirror that dials again and again does not take all threads.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::rc::Rc;

use mirror::Address;
use node::shard::Shard;
use runtime::io::helper_thread::Helper;
use runtime::mail::TooManySenders;
use runtime::notify::Notify;

use crate::limits::MIRROR_LOOKUP_THREADS;

/// Addresses in the order in which they are to be tried, or the words of the system.
type Found = Result<Vec<SocketAddr>, String>;

/// The lookups of one shard.
pub(super) struct Lookups {
    helper: Helper,
    under_way: RefCell<BTreeMap<String, Rc<Lookup>>>,
}

/// One lookup, and those who wait for it.
#[derive(Default)]
struct Lookup {
    found: OnceCell<Found>,
    ended: Notify,
}

impl Lookups {
    pub(super) fn new(shard: &Shard) -> Result<Rc<Self>, TooManySenders> {
        Ok(Rc::new(Self {
            helper: shard.new_helper("lookup", MIRROR_LOOKUP_THREADS)?,
            under_way: RefCell::default(),
        }))
    }

    /// The threads for calls to other machines that block.
    pub(super) fn helper(&self) -> &Helper {
        &self.helper
    }

    /// Finds where a broker listens. An address in numbers asks nobody.
    pub(super) async fn find(self: &Rc<Self>, broker: &Address) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = broker.host.parse::<IpAddr>() {
            return Ok(vec![(address, broker.port).into()]);
        }
        let known = self.under_way.borrow().get(&broker.host).cloned();
        let lookup = known.unwrap_or_else(|| self.begin(&broker.host));
        lookup.ended.until(|| lookup.found.get().is_some()).await;
        let found = lookup.found.get().cloned().unwrap_or(Ok(Vec::new()));
        let mut found = found.map_err(io::Error::other)?;
        for address in &mut found {
            address.set_port(broker.port);
        }
        Ok(found)
    }

    fn begin(self: &Rc<Self>, name: &str) -> Rc<Lookup> {
        let lookup = Rc::new(Lookup::default());
        let (lookups, begun, name) = (Rc::clone(self), Rc::clone(&lookup), name.to_owned());
        let under_way = &self.under_way;
        under_way
            .borrow_mut()
            .insert(name.clone(), Rc::clone(&lookup));
        drop(monoio::spawn(async move {
            let asked = name.clone();
            let found = lookups.helper.run(move || look_up(&asked)).await;
            lookups.under_way.borrow_mut().remove(&name);
            drop(begun.found.set(found));
            begun.ended.notify();
        }));
        lookup
    }
}

fn look_up(name: &str) -> Found {
    let found = (name, 0).to_socket_addrs();
    found
        .map(Iterator::collect)
        .map_err(|error| error.to_string())
}
