//! Bounds of the MQTT front end: unit, reason, and what happens when one is reached.

use std::time::Duration;

/// Read buffer of an MQTT connection in bytes while little arrives: a packet of a sensor.
pub(crate) const MQTT_READ_BUFFER_IDLE_BYTES: usize = 256;

/// Read buffer of a busy MQTT connection in bytes, and how much is read ahead of what can be taken:
/// a client that waits for acknowledgements sends PINGREQ, which must be seen. Beyond it the socket
/// is not read; a larger packet waits for memory first.
pub(crate) const MQTT_READ_AHEAD_BYTES: usize = 16 * 1024;

/// Bytes that wait for an MQTT client which does not read. Beyond it the connection closes.
pub(crate) const MQTT_SEND_BYTES_MAX: usize = 512 * 1024;

/// Bytes of one batch of MQTT messages; the next message begins another one. A message may be
/// larger alone.
pub(crate) const MQTT_BATCH_BYTES_MAX: usize = 256 * 1024;

/// Memory counted per MQTT message in flight beside topic and payload, in bytes.
pub(crate) const MQTT_MESSAGE_OVERHEAD_BYTES: u64 = 512;

/// Pause before a partition that could not be read is tried again for an MQTT subscriber: an error
/// of the disk may pass.
pub(crate) const MQTT_UNREADABLE_PAUSE: Duration = Duration::from_secs(5);

/// Longest time that a read for an MQTT subscriber waits for something new before it asks again.
pub(crate) const MQTT_FETCH_WAIT: Duration = Duration::from_secs(60);

/// Time in ms between two savings of the cursors of a session while messages flow. A crash in
/// between sends what was acknowledged meanwhile again.
pub(crate) const MQTT_CURSOR_SAVE_MS: u64 = 1_000;

/// Subscriptions that each MQTT client may have, some 100 bytes each. Further ones are shared.
pub(crate) const MQTT_SUBSCRIPTIONS_MAX: usize = 100;

/// Further subscriptions of all MQTT clients of one shard together: Home Assistant has one or more
/// for each entity, a sensor has none. 6 MB with the longest filters. More are refused in SUBACK.
pub(crate) const MQTT_FURTHER_SUBSCRIPTIONS_MAX: usize = 10_000;

/// Places of one MQTT client where new subscriptions begin behind messages that still wait for
/// earlier ones, 40 bytes each. Beyond it new ones get some of these messages, too.
pub(crate) const MQTT_BEGINS_MAX: usize = 2_000;

/// Memory in bytes for what the MQTT sessions of one shard hold that outlive their connection: some
/// 100 for each subscription, and 32 for each partition that may have messages for it. Beyond it
/// they take no further subscriptions: refused in SUBACK. One that has all of it, and what one
/// packet brings, still fits a record of 8 MiB.
pub(crate) const MQTT_SESSION_BYTES_MAX: usize = 6 * 1024 * 1024;

/// MQTT sessions of one shard that outlive their connection. More are refused in CONNACK.
pub(crate) const MQTT_SESSIONS_MAX: usize = 10_000;

/// Bytes of retained MQTT messages. A further one is delivered and not retained.
pub(crate) const MQTT_RETAINED_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// How often retained MQTT messages are looked up for a subscriber before others have their turn.
pub(crate) const MQTT_RETAINED_AT_ONCE: usize = 32;

/// How often MQTT sessions whose time is over are looked for.
pub(crate) const MQTT_EXPIRY_INTERVAL: Duration = Duration::from_secs(30);

/// Passwords that a shard has given to its thread at once: one is hashed, the next is at hand.
/// Further clients wait their turn, and nothing is hashed for those who leave before it.
pub(crate) const MQTT_LOGINS_AT_ONCE: u64 = 2;

/// Topics that a shard remembers to take records of MQTT clients, 16 bytes each. Beyond it all are
/// forgotten, and each costs one question to the controller again.
pub(crate) const MQTT_READY_TOPICS_MAX: usize = 10_000;

/// Partitions that are read for each MQTT subscriber whatever the others have. Further ones come
/// out of a budget.
pub(crate) const MQTT_OWN_SOURCES_MAX: usize = 4;

/// Bytes of messages that wait for a subscriber that is slow, or one message that is larger.
/// What does not fit is read from the log again.
pub(crate) const MQTT_HELD_BYTES_MAX: usize = 32 * 1024;

/// Bytes of the messages that one read is made into: a tiny record takes thirty times as much as a
/// message as it does in its batch. The rest of the batch is read again.
pub(crate) const MQTT_DECODED_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Groups of shared subscriptions that one shard owns, each with a task per partition it reads.
/// More are refused in SUBACK.
pub(crate) const MQTT_GROUPS_MAX: usize = 1_000;

/// Time in seconds for a bridged MQTT broker to accept a connection, TLS and CONNACK included, and
/// to take what is sent. Then the bridge dials again later.
pub(crate) const MQTT_BRIDGE_CONNECT_SECONDS: u64 = 15;
