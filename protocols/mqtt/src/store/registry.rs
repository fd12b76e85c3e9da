//! Session take-over: which connection holds a client identifier.
//!
//! Invariants:
//! 1. An identifier has at most one holder.
//! 2. Waiting connections get it in the order of arrival, each after the previous one released it.
//! 3. A holder for which another connection waits is disconnected [MQTT-3.1.4-3].

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Holders by client identifier. `H` identifies a connection; `W` wakes one that waits.
#[derive(Debug)]
pub struct Registry<H, W> {
    clients: BTreeMap<Arc<str>, Client<H, W>>,
}

#[derive(Debug)]
struct Client<H, W> {
    holder: H,
    waiting: VecDeque<(H, W)>,
}

/// What the caller has to do after a change, in this order.
#[derive(Debug, PartialEq, Eq)]
#[must_use]
pub struct Granted<H, W> {
    /// Wake this connection: it holds the identifier now.
    pub wake: Option<W>,
    /// Disconnect this one with "session taken over".
    pub evict: Option<H>,
}

impl<H, W> Default for Registry<H, W> {
    fn default() -> Self {
        let clients = BTreeMap::new();
        Self { clients }
    }
}

impl<H: Copy + Eq, W> Registry<H, W> {
    /// The connection that holds an identifier.
    #[must_use]
    pub fn holder(&self, client_id: &str) -> Option<H> {
        self.clients.get(client_id).map(|client| client.holder)
    }

    /// The connections that one more would evict: the holder, and those that wait.
    #[must_use]
    pub fn claimants(&self, client_id: &str) -> Vec<H> {
        let Some(client) = self.clients.get(client_id) else {
            return Vec::new();
        };
        let waiting = client.waiting.iter().map(|(waiting, _)| *waiting);
        waiting.chain([client.holder]).collect()
    }

    /// A connection asks for an identifier.
    pub fn acquire(&mut self, client_id: Arc<str>, holder: H, waker: W) -> Granted<H, W> {
        let (wake, evict) = if let Some(client) = self.clients.get_mut(&client_id) {
            client.waiting.push_back((holder, waker));
            (None, Some(client.holder))
        } else {
            let waiting = VecDeque::new();
            self.clients.insert(client_id, Client { holder, waiting });
            (Some(waker), None)
        };
        Granted { wake, evict }
    }

    /// A connection has ended, whether it held the identifier or waited for it.
    pub fn release(&mut self, client_id: &str, holder: H) -> Granted<H, W> {
        let (mut wake, mut evict) = (None, None);
        if let Some(client) = self.clients.get_mut(client_id) {
            if client.holder != holder {
                client.waiting.retain(|(waiting, _)| *waiting != holder);
            } else if let Some((next, waker)) = client.waiting.pop_front() {
                client.holder = next;
                wake = Some(waker);
                evict = (!client.waiting.is_empty()).then_some(next);
            } else {
                self.clients.remove(client_id);
            }
        }
        Granted { wake, evict }
    }
}
