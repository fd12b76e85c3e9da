//! QoS 2 publishes of persistent sessions: the tasks and appends of [`mqtt::ordering::exact`].

use std::rc::Rc;

use mqtt::inbound::PublishToken;
use mqtt::ordering::exact::{self, Publisher};
use mqtt::ordering::{Appended, Publication};
use mqtt::reason::ReasonCode;
use mqtt::session::PartitionName;
use mqtt::store::{Change, Outcome, SessionStore};
use node::append::Location;
use node::partition::AppendResult;
use node::shard::Shard;
use runtime::promise::Promise;
use runtime::task;
use storage::Urgency;

use super::connection::MqttConnection;
use super::host::ShardHost;
use super::publish::{OwnRecord, Ready, append_alone, outcome_of, report};
use super::retained::{self, Retaining};
use super::rules::Appending;
use super::sessions::{self, name_of};
use super::unstorable::is_dropped;

/// A connection during one publish or release.
struct Client {
    host: ShardHost,
    connection: Rc<MqttConnection>,
    urgency: Urgency,
}

struct ExactMessage<'a> {
    client: &'a Client,
    place: Location,
    record: Option<OwnRecord>,
    retained: Option<Retaining>,
    result: Option<Promise<AppendResult>>,
}

/// Appends the message exactly once; the connection gets the outcome.
pub(super) fn start(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    (token, packet_id): (PublishToken, u16),
    Ready {
        place,
        record,
        retained,
        memory,
    }: Ready,
) {
    let (appending, turn) = (Appending::new(shard), connection.exact_turns.take());
    let urgency = connection.cadence.begin(shard, connection.peer().ip());
    let client = Client::begin(shard, connection, urgency);
    task::spawn_unboxed(async move {
        let Client {
            host, connection, ..
        } = &client;
        let message = ExactMessage {
            client: &client,
            place,
            record: Some(record),
            retained,
            result: None,
        };
        let outcome = exact::publish(host, &client, (packet_id, turn), message).await;
        drop((appending, memory));
        connection.cadence.end(&host.0, 1);
        connection.exact.end();
        connection.handle_published(&host.0, [token], outcome);
    });
}

/// Frees a packet identifier; the connection sends PUBCOMP, or closes.
pub(super) fn release(shard: &Rc<Shard>, connection: &Rc<MqttConnection>, packet_id: u16) {
    if connection.expiry_seconds.get() == 0 {
        return connection.core.borrow_mut().handle_released(packet_id);
    }
    let client = Client::begin(shard, connection, connection.cadence.resume());
    task::spawn_unboxed(async move {
        let Client {
            host, connection, ..
        } = &client;
        let released = exact::release(host, &client, packet_id).await;
        connection.cadence.end(&host.0, 1);
        if let Err(reason) = released {
            connection.end(&host.0, reason);
        } else {
            connection.core.borrow_mut().handle_released(packet_id);
            connection.resume(&host.0);
        }
        connection.exact.end();
    });
}

/// Whether a publish has to wait because an earlier one with QoS 2 is not appended yet. The
/// connection then continues by itself.
pub(super) fn must_wait(shard: &Rc<Shard>, connection: &Rc<MqttConnection>) -> bool {
    if connection.exact_turns.is_idle() {
        return false;
    }
    let turn = connection.exact_turns.take();
    connection.carry_out_later(shard, async move |_, _| {
        turn.wait().await;
        drop(turn);
    });
    true
}

impl Client {
    fn begin(shard: &Rc<Shard>, connection: &Rc<MqttConnection>, urgency: Urgency) -> Self {
        connection.exact.begin();
        Self {
            host: ShardHost::new(shard),
            connection: Rc::clone(connection),
            urgency,
        }
    }
}

impl Publisher for Client {
    fn change(
        &self,
        make: impl FnOnce(&mut SessionStore, &str) -> Change + Send + 'static,
    ) -> impl Future<Output = bool> {
        sessions::change_with(
            &self.host.0,
            self.connection.client_id(),
            self.urgency,
            make,
        )
    }

    fn abort(&self) {
        self.connection.sequence.abort();
    }
}

impl Publication for ExactMessage<'_> {
    type Refusal = ReasonCode;

    fn partition(&self) -> PartitionName {
        name_of(self.place)
    }

    fn append(&mut self, delivery: [u8; 16]) {
        let (shard, sequence) = (&self.client.host.0, &self.client.connection.sequence);
        retained::write_ahead(
            shard,
            self.place,
            self.client.urgency,
            self.retained.iter_mut(),
        );
        self.result = self.record.take().map(|mut record| {
            record.delivery = Some(delivery);
            append_alone(shard, self.place, sequence, &record, self.client.urgency)
        });
    }

    async fn appended(&mut self) -> Appended<ReasonCode> {
        let (shard, connection) = (&self.client.host.0, &self.client.connection);
        let Some(result) = self.result.take() else {
            return Appended::Unknown;
        };
        match result.await {
            Ok(appended) => Appended::At(appended.base_offset),
            Err(fault) if is_dropped(shard, connection, self.place, &fault) => {
                Appended::Refused(ReasonCode::Success)
            }
            Err(fault) => match (report(shard, self.place, &fault), outcome_of(&fault)) {
                (reason, Outcome::Absent) => Appended::Refused(reason),
                (_, Outcome::Unknown | Outcome::Stored) => Appended::Unknown,
            },
        }
    }

    async fn retain(&mut self, offset: i64) -> bool {
        let messages = Vec::from_iter(self.retained.take().map(|message| (offset, message)));
        retained::retain(&self.client.host.0, self.place, messages)
            .await
            .is_ok()
    }
}
