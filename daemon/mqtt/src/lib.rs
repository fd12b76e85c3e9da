//! The MQTT listener: sockets, memory and appends around the rules in `protocols/mqtt`.
//!
//! A connection lives on one shard. The session of a client identifier has one owner shard, which
//! knows who is connected. The next connection waits there until the one before is closed.
//!
//! Each folder has its own state on a shard, and imports only those before it in this list:
//! [`base`], [`log`], [`state`], [`routing`], [`intake`], [`client`], [`service`].
//!
//! `ARCHITECTURE.md` has the invariants, and docs/internals/decisions/mqtt.md the reasons. Start
//! reading at [`client::reader`], [`client::publish`] and [`client::subscribe`].

mod base;
mod client;
mod intake;
mod log;
mod routing;
mod service;
mod state;

pub use self::base::{limits, metrics, refusals};
pub use self::client::reader::{Framing, serve};
pub use self::intake::deletion::{Deletion, delete_retained};
pub use self::log::rules;
pub use self::routing::router::spread::shard_for_connection;
pub use self::routing::shares;
pub use self::service::{MqttService, activity, bridging, clients, home, relay, status};
pub use self::state::retained::list_retained;
