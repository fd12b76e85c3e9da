//! The CONNACK of a connection that waits for an earlier one with its client identifier.
//!
//! The earlier connection may wait for a disk that stalls or is full. The successor then gets its
//! CONNACK before its session is open, and its packets wait instead.
//!
//! Invariants:
//! 1. A session is opened as its CONNACK has said, or the connection ends.
//! 2. No CONNACK accepts a new session while the log may have QoS 2 identifiers of the old one.
//!    After a crash, new messages with these identifiers would count as duplicates.

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use daemon_mqtt_storage::base::limits::MQTT_SUCCESSOR_CONNACK_WAIT;
use daemon_mqtt_storage::base::refusals;
use daemon_mqtt_storage::state::StoredState;
use daemon_mqtt_storage::state::owner::owner_of;
use daemon_node::shard::Shard;
use daemon_runtime::task;
use mqtt_wire::packet::Connect;
use mqtt_wire::reason::ReasonCode;
use storage_segments::disk::Clock as _;

use crate::client::connection::MqttConnection;
use crate::client::{ClientState, registry};

/// A connection that found its identifier in use.
pub(crate) struct Successor<'a> {
    shard: &'a Rc<Shard>,
    connection: &'a Rc<MqttConnection>,
    /// A copy, because opening the session changes the original.
    connect: Connect,
    deadline: Duration,
    /// The Session Present flag of an early CONNACK.
    announced: Cell<Option<bool>>,
}

/// What opening the session would do now.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Forecast {
    Resumes,
    StartsAnew,
    /// It starts anew, and has to delete QoS 2 identifiers.
    DeletesIntents,
}

impl<'a> Successor<'a> {
    pub(crate) fn new(
        shard: &'a Rc<Shard>,
        connection: &'a Rc<MqttConnection>,
        connect: &Connect,
    ) -> Box<Self> {
        Box::new(Self {
            shard,
            connection,
            connect: connect.clone(),
            deadline: shard.clock().now() + MQTT_SUCCESSOR_CONNACK_WAIT,
            announced: Cell::new(None),
        })
    }

    /// Waits for the identifier, and responds if the deadline comes first.
    pub(crate) async fn acquire<T>(&self, acquired: impl Future<Output = T>) -> T {
        self.respond_in_time(acquired, self.forecast()).await
    }

    /// Opens the session, and responds if the deadline comes first.
    pub(crate) async fn open<T>(
        &self,
        opened: impl Future<Output = Result<T, ReasonCode>>,
    ) -> Result<T, ReasonCode> {
        // Afterwards, the store would have the new session.
        let forecast = self.forecast().await;
        let is_present = forecast == Forecast::Resumes;
        if self.announced.get() == Some(!is_present) {
            return Err(ReasonCode::ServerUnavailable);
        }
        self.respond_in_time(opened, async { forecast }).await
    }

    async fn respond_in_time<T>(
        &self,
        work: impl Future<Output = T>,
        forecast: impl Future<Output = Forecast>,
    ) -> T {
        let mut work = pin!(work);
        let time_left = self.deadline.saturating_sub(self.shard.clock().now());
        if let Ok(result) = task::timeout(time_left, &mut work).await {
            return result;
        }
        if self.announced.get().is_none() {
            self.respond(forecast.await);
        }
        work.await
    }

    fn respond(&self, forecast: Forecast) {
        if self.connection.is_closed() {
            return;
        }
        if forecast == Forecast::DeletesIntents {
            refusals::DISK_STALL.reached(format_args!(
                "client {:?} is refused until the QoS 2 state of its old session can be deleted",
                self.connect.client_id
            ));
            return self
                .connection
                .end(self.shard, ReasonCode::ServerUnavailable);
        }
        let is_present = forecast == Forecast::Resumes;
        self.announced.set(Some(is_present));
        self.connection
            .core
            .borrow_mut()
            .accept_early(&self.connect, is_present);
        self.connection.flush(self.shard);
    }

    async fn forecast(&self) -> Forecast {
        let shard = self.shard;
        let mut may_resume = !self.connect.clean_start;
        let mut has_intents = false;
        // The connections come first, because they give their state to the store when they end.
        for holder in registry::claimants(shard, &self.connect.client_id).await {
            let state = shard.call(holder.shard, move |there| {
                let earlier = ClientState::of(there).connection(holder.connection)?;
                let exact = earlier.publishes.exact_if_any();
                let uses_ids =
                    exact.is_some_and(|it| !it.steps.is_idle() || !it.intents.borrow().is_empty());
                Some((earlier.closing_expiry() == Some(0), uses_ids))
            });
            if let Some((ends_session, uses_ids)) = state.await {
                may_resume &= !ends_session;
                has_intents |= uses_ids;
            }
        }
        let client_id = Arc::clone(&self.connect.client_id);
        let stored = shard.call(owner_of(shard, &client_id), move |there| {
            let store = StoredState::of(there).sessions.store.borrow();
            let session = store.session(&client_id);
            let is_stored = session.is_some_and(|it| !it.is_expired(there.expiry_clock()));
            (is_stored, store.has_intents(&client_id))
        });
        let (is_stored, has_stored_intents) = stored.await;
        if may_resume && is_stored {
            Forecast::Resumes
        } else if has_intents || has_stored_intents {
            Forecast::DeletesIntents
        } else {
            Forecast::StartsAnew
        }
    }

    /// Reports a client that was accepted, and whose packets were never taken.
    pub(crate) fn handle_failed(&self) {
        if self.announced.get().is_some() {
            refusals::APPEND.reached(format_args!(
                "the connection of client {:?} ended while it waited for its earlier one, so \
                 none of its packets were taken",
                self.connect.client_id
            ));
        }
    }
}
