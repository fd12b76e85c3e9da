//! The limits on connections, and the ticket that counts one against them.

use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use config::plan::{HTTP_CONNECTION_BYTES, MQTT_CONNECTION_BYTES};
use node::limit_events::Limit;
use node::shard::{Process, Protocol, Shard, ShardId};
use runtime::lock::lock;

use super::limits::HTTP_CONNECTIONS_MIN;

static MAX_CONNECTIONS: Limit = Limit::new(
    "max_connections",
    "connection refused: too many Kafka connections",
    "raise max.connections or `memory`",
);
static MQTT_CONNECTIONS_MAX: Limit = Limit::new(
    "mqtt_connections_max",
    "connection refused: too many MQTT connections",
    "raise mqtt.connections.max or `memory`",
);
static HTTP_CONNECTIONS_MAX: Limit = Limit::new(
    "http_connections_max",
    "connection refused: too many HTTP connections",
    "raise http.connections.max or `memory`",
);
pub(crate) static MAX_CONNECTIONS_PER_IP: Limit = Limit::new(
    "max_connections_per_ip",
    "connection refused: too many connections from one address",
    "raise max.connections.per.ip",
);
pub(crate) static OPEN_FILES: Limit = Limit::new(
    "open_files",
    "connection refused: connections may use only half of the open file limit",
    "raise ulimit -n (LimitNOFILE with systemd)",
);

/// The place of one connection in all counts; gives it back when dropped.
#[derive(Debug)]
pub struct ConnectionTicket {
    process: Arc<Process>,
    /// What the connection speaks.
    pub protocol: Protocol,
    /// The shard that serves it.
    pub shard: ShardId,
    counted_address: Option<IpAddr>,
}

/// Shows the limits of a protocol's listener in the metrics before one is reached.
pub fn register_limits(process: &Process, protocol: Protocol) {
    let limits = [
        total_limit(process, protocol).0,
        &MAX_CONNECTIONS_PER_IP,
        &OPEN_FILES,
    ];
    limits.into_iter().for_each(Limit::register);
}

/// The limit on all connections of a protocol, with its value.
pub(super) fn total_limit(process: &Process, protocol: Protocol) -> (&'static Limit, u64) {
    // MQTT and HTTP connections share one budget, which is counted in MQTT connections.
    const HTTP_WEIGHT: u64 = HTTP_CONNECTION_BYTES.div_ceil(MQTT_CONNECTION_BYTES);
    let config = &process.config;
    let shared = (process.transform_share.get()).rest_of(process.mqtt_connections_max);
    match protocol {
        Protocol::Kafka => (&MAX_CONNECTIONS, process.connections_max),
        Protocol::Mqtt | Protocol::MqttWebSocket => {
            let left =
                shared.saturating_sub(process.connection_count(Protocol::Http) * HTTP_WEIGHT);
            (
                &MQTT_CONNECTIONS_MAX,
                config.mqtt_connections_max.unwrap_or(left),
            )
        }
        Protocol::Http | Protocol::Schemas => {
            let left = shared.saturating_sub(process.connection_count(Protocol::Mqtt));
            let left = left.div_euclid(HTTP_WEIGHT).max(HTTP_CONNECTIONS_MIN);
            let limit = match config.http_connections_max.or(config.mqtt_connections_max) {
                Some(_) => process.http_connections_max,
                None => process.http_connections_max.min(left),
            };
            (&HTTP_CONNECTIONS_MAX, limit)
        }
    }
}

impl ConnectionTicket {
    /// Counts a client whose bytes pass between this shard and another node; `None` at a limit.
    pub async fn for_relayed(
        shard: &Rc<Shard>,
        address: IpAddr,
        protocol: Protocol,
    ) -> Option<Self> {
        let issued = super::admission::issue_ticket(shard, address, protocol, shard.id()).await;
        let reported = issued.inspect_err(|(limit, value)| {
            limit.reached(format_args!("relayed client {address}, limit {value}"));
            shard.metrics().count_connection_refused();
        });
        reported.ok()
    }

    /// Counts a connection to a shard, or returns the limit that refuses it, with its value.
    ///
    /// # Errors
    /// A limit is reached.
    pub fn issue(
        process: &Arc<Process>,
        address: IpAddr,
        protocol: Protocol,
        shard: ShardId,
    ) -> Result<Self, (&'static Limit, u64)> {
        let (limit, total_max) = total_limit(process, protocol);
        if process.connection_count(protocol) >= total_max {
            return Err((limit, total_max));
        }
        // The other half of the descriptors is for the logs.
        let [kafka, mqtt, http] = [Protocol::Kafka, Protocol::Mqtt, Protocol::Http]
            .map(|one| process.connection_count(one));
        // In a cluster an MQTT client may need a second socket, to the home node.
        let relayed = mqtt * u64::from(process.endpoint.is_some());
        if kafka + mqtt + http + relayed + super::admission::descriptor_count()
            >= process.open_files >> 1
        {
            return Err((&OPEN_FILES, process.open_files));
        }
        let per_address_max = process.config.max_connections_per_ip;
        let counted_address = (per_address_max > 0).then_some(address);
        if counted_address.is_some() {
            let mut counts = lock(&process.address_counts);
            let count = counts.entry(address).or_insert(0);
            if *count >= per_address_max {
                return Err((&MAX_CONNECTIONS_PER_IP, u64::from(per_address_max)));
            }
            *count += 1;
        }
        let counts = process.connections_of(protocol);
        if let Some(count) = counts.get(usize::from(shard)) {
            count.fetch_add(1, Ordering::Relaxed);
        }
        Ok(Self {
            process: Arc::clone(process),
            protocol,
            shard,
            counted_address,
        })
    }
}

impl Drop for ConnectionTicket {
    fn drop(&mut self) {
        let counts = self.process.connections_of(self.protocol);
        if let Some(count) = counts.get(usize::from(self.shard)) {
            count.fetch_sub(1, Ordering::Relaxed);
        }
        let Some(address) = self.counted_address else {
            return;
        };
        let mut counts = lock(&self.process.address_counts);
        match counts.get_mut(&address) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(counts.remove(&address)),
        }
    }
}
