//! Bounds and times of the connection and the tasks of a bridge.

use std::time::Duration;

/// Time in seconds for a bridged MQTT broker to accept a connection, TLS and CONNACK included, and
/// to take what is sent. Then the bridge dials again later.
pub(crate) const MQTT_BRIDGE_CONNECT_SECONDS: u64 = 15;

/// Time in which a bridged broker must respond to a subscription.
pub(crate) const MQTT_BRIDGE_REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// Time that a bridge which stops waits for acknowledgements. Later ones cause duplicates.
pub(crate) const MQTT_BRIDGE_DRAIN_WAIT: Duration = Duration::from_millis(500);

/// Time after a fallback to MQTT 3.1.1 in which a bridge reconnects without trying MQTT 5.
pub(crate) const MQTT_BRIDGE_FALLBACK_TIME: Duration = Duration::from_secs(3600);

/// Time after a subscription in which a message may be older than the subscription.
pub(crate) const MQTT_BRIDGE_SNAPSHOT_TIME: Duration = Duration::from_secs(10);

/// Bytes that DNS, IP and TCP add to a short connection.
pub(crate) const MQTT_BRIDGE_HANDSHAKE_BYTES: u64 = 800;

/// Bytes of MQTT in one WebSocket frame of a bridge. Cloud services limit the size of frames.
pub(crate) const MQTT_BRIDGE_FRAME_BYTES: usize = 32 * 1024;

/// Messages that an MQTT 5 broker may send to a bridge without their acknowledgements.
pub(crate) const MQTT_BRIDGE_RECEIVE_MAX: u16 = 128;

/// Time between a bridge's checks whether its node is the home. It delays a move by that much.
pub(crate) const MQTT_BRIDGE_HOME_INTERVAL: Duration = Duration::from_millis(250);

/// Bytes of a partition that a forwarding bridge reads at once. The first batch comes whole.
pub(crate) const MQTT_FORWARD_READ_BYTES: usize = 128 * 1024;

/// How long a bridge's read waits for a leader. Short, since the other partitions wait meanwhile.
pub(crate) const MQTT_FORWARD_LEADER_WAIT: Duration = Duration::from_millis(250);

/// Partitions that a shard reports to a bridge at once. The others follow with the next check.
pub(crate) const MQTT_FORWARD_CHANGES_AT_ONCE: usize = 2_000;

/// Queries that a bridge sends to leaders at once, at about 16 kB each. The others wait.
pub(crate) const MQTT_FORWARD_QUERIES_MAX: usize = 32;

/// Pause after so many queries about partitions that have no replica on the bridge's node.
pub(crate) const MQTT_FORWARD_POLL_PAUSE: Duration = Duration::from_millis(50);

/// Pause of a bridge between two checks of a shard's partitions: one check covers many commits.
pub(crate) const MQTT_FORWARD_WATCH_PAUSE: Duration = Duration::from_millis(10);

/// Pause before a bridge repeats a read or a write of the gateway's own logs that has failed.
pub(crate) const MQTT_FORWARD_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Time between announcements of all holds of a bridge, for nodes that have restarted. Changed
/// ones are announced with each save. A node that misses one only keeps records longer.
pub(crate) const MQTT_FORWARD_SWEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Bytes of a bridge's state in one batch, beside the last record.
pub(crate) const MQTT_FORWARD_STATE_BYTES: usize = 256 * 1024;

/// Cursors of a bridge in one announcement.
pub(crate) const MQTT_FORWARD_CURSORS_AT_ONCE: usize = 1_000;

/// Time in which a forwarding bridge's broker must acknowledge bytes, in TCP's sense. It finds a
/// dead link while a large message keeps the pings from passing.
pub(crate) const MQTT_FORWARD_SEGMENT_TIMEOUT: Duration = Duration::from_secs(45);

/// Time that a stop waits for the cursors of the bridges; then their last second is sent again.
pub(crate) const MQTT_FORWARD_STOP_WAIT: Duration = Duration::from_secs(2);

/// Time between two checks whether a forwarding bridge of the home has its uplink.
pub(crate) const MQTT_FORWARD_UPLINK_INTERVAL: Duration = Duration::from_secs(1);
