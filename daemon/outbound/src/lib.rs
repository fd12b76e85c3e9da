//! Connections to other systems: brokers, buckets, registries and token endpoints.
//!
//! One dialer looks up the name, races its addresses and opens the proxy's tunnel. [`blocking`],
//! [`shard_stream`] and [`tokio_stream`] add TLS for their kind of thread. A [`Meter`] counts the
//! bytes, whether or not the attempt succeeds.

pub mod blocking;
pub mod bucket;
mod dial;
pub mod excess_rights;
pub mod http;
pub mod kafka;
pub mod kafka_client;
pub mod kafka_problem;
pub mod known_brokers;
mod limits;
pub mod metadata;
mod meter;
mod order;
pub mod order_topic;
mod packet_size;
pub mod path_mtu;
mod probe;
pub mod registry;
pub mod sample;
pub mod shard_stream;
mod tls;
pub mod token;
pub mod tokio_stream;

use kafka_lite::random::Random;

pub use self::dial::connect_directly;
pub use self::meter::Meter;
pub use self::order::Unconfirmed;
pub use self::packet_size::StallMonitor;
pub use self::probe::{probe, probe_centre};
pub use self::tls::explain;

/// Jitter for a back-off, which differs between gateways.
pub fn jitter() -> Random {
    let (high, low) = uuid::Uuid::new_v4().as_u64_pair();
    Random::new(high ^ low)
}
