//! The MQTT front end: sockets, memory and appends around the rules in `protocols/mqtt`.
//!
//! `ARCHITECTURE.md` has the path of a PUBLISH, docs/internals/mqtt.md the invariants, and
//! docs/internals/decisions/mqtt.md the reasons. Start reading at [`client::connection`].
//!
//! Each folder has its own state on a shard, and imports only those above it. All of them build on
//! [`daemon_mqtt_storage`].
//!
//! | Folder | Job | Calls the later folders through |
//! |---|---|---|
//! | [`routing`] | Matching messages with subscribers; shared subscriptions | `BatcherCalls` |
//! | [`intake`] | Batches, QoS 2, a full disk | `PublishingClient` |
//! | [`client`] | Connections, logins, packets, deliveries, wills | `ReportActivity` |
//! | [`service`] | Wiring; the home and its relays; changes of rules; stalls; status | |
//!
//! A connection lives on one shard. The session of a client identifier has one owner shard, which
//! knows who is connected. The next connection waits there until the one before is closed.
//!
//! A partition's shard reads new records once, and its *dispatcher* sends each other shard those
//! that match its filters. A shard without a match is not woken: it takes the dispatcher's position
//! from an atomic when it needs a cursor. Only for subscribers that lag does a shard read the log
//! itself. With few partitions, their shards get fewer connections, and others read for them.
//!
//! A subscriber reads only the topics that its filters can reach (`Rules::may_deliver`). Offline
//! sessions are matched too, and their cursors are stored at their first waiting message. A
//! subscriber that reaches more than 8 partitions gets a cursor only with its first message in one.
//! One scan finds these messages for all such subscribers ([`mqtt::routing::Discovery`]).

mod client;
mod intake;
mod routing;
mod service;

pub use self::client::reader::{Framing, serve};
pub use self::intake::deletion::{Deletion, delete_retained};
pub use self::routing::router::spread::shard_for_connection;
pub use self::routing::shares;
pub use self::service::{
    MqttService, activity, bridging, clients, events, home, relay, status, subscribers,
};
