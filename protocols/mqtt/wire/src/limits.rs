//! The bounds of packets, topics and logins: unit, reason, and what happens when one is reached.

/// Bytes of all properties of one message. Unlike a large payload they are copied for each
/// subscriber. More: the message is refused.
pub const PROPERTY_BYTES_MAX: usize = 256 * 1024;

/// Bytes of a topic name or filter. Longer: the message or the filter is refused.
pub const TOPIC_BYTES_MAX: usize = 1024;

/// Levels of a topic name or filter, as in Mosquitto. More: the message or the filter is refused.
pub const TOPIC_LEVELS_MAX: usize = 201;

/// User properties of one packet: a packet may name thousands in few bytes. More: a message is
/// refused, and any other packet closes the connection.
pub const USER_PROPERTIES_MAX: usize = 1024;

/// Filters of one SUBSCRIBE or UNSUBSCRIBE. It is above the subscriptions of one client, because
/// mqtt.js repeats them all in one packet. Further ones are refused in SUBACK; an UNSUBSCRIBE with
/// more closes the connection.
pub const FILTERS_PER_PACKET_MAX: usize = 16_384;

/// Bytes of the HTTP request that opens a WebSocket; browsers send cookies in it. More: 431, and
/// the connection closes.
pub const WEBSOCKET_HANDSHAKE_BYTES_MAX: usize = 16 * 1024;

/// Bytes of plaintext in a TLS record that joins packets: the buffer of BearSSL in Tasmota. Further
/// packets go into the next record.
pub const JOINED_RECORD_BYTES_MAX: usize = 1024;

/// Iterations of a password's hash: an entry that would keep the thread for seconds is refused.
pub const PASSWORD_ITERATIONS_MAX: u32 = 1_000_000;
