//! What one shard knows about a node while that node is up.
//!
//! A [`Session`] lasts from the beat that brings a node up until it is down. Within it, an
//! [`Outbound`] lasts as long as all of the shard's links to that node work.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;
use runtime::notify::Notify;

use super::calls::PendingCall;

/// One period in which a node is up.
#[derive(Default)]
pub(super) struct Session {
    pub(super) outbound: RefCell<Option<Rc<Outbound>>>,
    pub(super) is_draining: Cell<bool>,
}

/// The working links of a shard to one node.
#[derive(Default)]
pub(super) struct Outbound {
    pub(super) requests: Queue<Rc<PendingCall>>,
}

/// A frame that is ready to be written.
pub(super) struct Encoded {
    /// The lengths and the header.
    pub(super) head: Vec<u8>,
    pub(super) payload: Bytes,
}

/// A queue with one consumer.
pub(super) struct Queue<T> {
    items: RefCell<VecDeque<T>>,
    pushed: Notify,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self {
            items: RefCell::default(),
            pushed: Notify::default(),
        }
    }
}

impl<T> Queue<T> {
    pub(super) fn push(&self, item: T) {
        self.items.borrow_mut().push_back(item);
        self.pushed.notify();
    }

    pub(super) fn try_pop(&self) -> Option<T> {
        self.items.borrow_mut().pop_front()
    }

    pub(super) async fn pop(&self) -> T {
        loop {
            if let Some(item) = self.try_pop() {
                return item;
            }
            self.pushed.wait().await;
        }
    }
}
