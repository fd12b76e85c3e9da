//! Sends the acknowledgements that one commit releases for a client in one system call.
//!
//! A client's messages may be in many batches, whose results arrive one by one. No timer is
//! involved: the task that sends is queued after the task that reports the results.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use daemon_node::shard::Shard;
use daemon_runtime::notify::Notify;

use super::MqttConnection;
use crate::client::ClientState;

/// The connections of one shard that may have unsent acknowledgements, each at most once.
#[derive(Default)]
pub(crate) struct Responses {
    connections: RefCell<VecDeque<Rc<MqttConnection>>>,
    added: Notify,
}

impl Responses {
    /// Resumes a connection after this round of tasks.
    pub(super) fn send_after_round(&self, connection: &Rc<MqttConnection>) {
        if connection.has_deferred_responses.replace(true) {
            return;
        }
        let mut connections = self.connections.borrow_mut();
        connections.push_back(Rc::clone(connection));
        self.added.notify();
    }

    fn pop(&self) -> Option<Rc<MqttConnection>> {
        let connection = self.connections.borrow_mut().pop_front()?;
        connection.has_deferred_responses.set(false);
        Some(connection)
    }
}

/// Sends the acknowledgements of each round, for ever.
pub(crate) async fn run(shard: Rc<Shard>) {
    let responses = &ClientState::of(&shard).responses;
    loop {
        responses.added.wait().await;
        while let Some(connection) = responses.pop() {
            connection.resume(&shard);
        }
    }
}
