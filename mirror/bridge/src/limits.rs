//! Bounds of the bridge: unit, reason, and what happens there. It shares others with the mirror.

use std::time::Duration;

/// Bytes of messages that a bridge has read for its broker, beside the first one. At the bound:
/// nothing more is read.
pub const BRIDGE_QUEUE_BYTES: usize = 512 << 10;

/// Bytes that count for each message of a bridge beside its topic and payload.
pub const BRIDGE_MESSAGE_OVERHEAD_BYTES: usize = 256;

/// Bytes of dead letters that a bridge writes at once; a larger one goes alone.
pub const BRIDGE_LETTERS_BYTES: usize = 256 << 10;

/// Connections lost with one message alone in flight that count as its refusal.
pub const BRIDGE_LOSSES: u32 = 3;

/// For this long after a refusal, one such connection is enough.
pub const BRIDGE_RECENT_REFUSAL: Duration = Duration::from_secs(10);

/// A connection that is lost after this time with a large message may just be unreliable, so it
/// takes this many of them to count as one refusal.
pub const BRIDGE_SLOW_LOSS: (Duration, u32) = (Duration::from_secs(5), 4);

/// Attempts for a small message that the broker refuses for a cause that may pass, such as a quota,
/// after it has accepted a later one of the topic. Then it becomes a dead letter.
pub const BRIDGE_REPEATS: u32 = 8;

/// A connection that ends this soon after a negative PUBACK was closed for that message.
pub const BRIDGE_CLOSING_TIME: Duration = Duration::from_secs(2);

/// Pause of all sending after an exceeded quota for which no topic can be paced, or a refusal that
/// is likely to end the connection.
pub const BRIDGE_QUOTA_PAUSE: Duration = Duration::from_millis(500);

/// Bytes above which messages that keep closing the connection may be too large for the broker.
pub const BRIDGE_OVERSIZE_BYTES: usize = 64 << 10;

/// Messages of a topic that are refused in a row before the topic counts as denied.
pub const BRIDGE_TRIAL_MESSAGES: usize = 16;

/// How long such a trial waits for further messages to be read.
pub const BRIDGE_TRIAL_WAIT: Duration = Duration::from_secs(2);

/// Time that each byte of a trial must be followed by in the long run: 0.43 MB a day.
pub const BRIDGE_TRIAL_BYTE_TIME: Duration = Duration::from_millis(200);

/// Bytes that a refused message costs beside its content: with a PUBACK, and with a new connection.
pub const BRIDGE_ATTEMPT_BYTES: (usize, usize) = (220, 7000);

/// A denied topic holds its whole partition. So its messages become dead letters when the denial
/// has lasted for the first time, and the oldest of them has waited for the second.
pub const BRIDGE_DENIAL_TIME: (Duration, Duration) = (
    Duration::from_secs(6 * 3600),
    Duration::from_secs(3 * 86_400),
);

/// Denied topics that a bridge tells apart, each with 24 bytes in every stored cursor. Beyond the
/// bound, each message is tried once, and all are sent again when a denial ends.
pub const BRIDGE_DENIED_TOPICS_MAX: usize = 512;

/// Topics that are paced at once, each with 24 bytes in a stored cursor. Beyond the bound, an
/// exceeded quota pauses all sending and counts as a denial.
pub const BRIDGE_THROTTLED_TOPICS_MAX: usize = 2048;

/// Time between the messages of a topic after its first exceeded quota.
pub const BRIDGE_THROTTLE_FIRST_INTERVAL: Duration = Duration::from_millis(100);

/// The smallest step by which that time grows. Below it, the pacing ends.
pub const BRIDGE_THROTTLE_INTERVAL_MIN: Duration = Duration::from_millis(5);

/// The longest such time after an accepted message, so that a topic recovers from a long refusal
/// within seconds. It is above AWS IoT Core's one second between retained messages.
pub const BRIDGE_THROTTLE_KEPT_INTERVAL_MAX: Duration = Duration::from_millis(1500);

/// A topic of which the broker has accepted nothing for this long counts as denied.
pub const BRIDGE_THROTTLE_INTERVAL_MAX: Duration = Duration::from_secs(120);

/// Time for which messages of a paced topic wait without a break before the status names it.
pub const BRIDGE_THROTTLE_WARNING_TIME: Duration = Duration::from_secs(60);

/// Time by which each resent byte delays the next resend of retained messages, at a broker that has
/// kept no session since: about 9 MB a day, if it keeps none at all.
pub const BRIDGE_RESEND_BYTE_TIME: Duration = Duration::from_millis(10);

/// The longest such delay.
pub const BRIDGE_RESEND_PAUSE_MAX: Duration = Duration::from_secs(3600);

/// Topics that a resend leaves out because the log has just supplied them, about 12 bytes each.
/// Further ones arrive twice.
pub const BRIDGE_RESEND_TOPICS_MAX: usize = 65_536;

/// How far a bridge may catch up with its rate after a timer was late.
pub const BRIDGE_RATE_SLACK: Duration = Duration::from_millis(10);

/// Messages that a bridge holds unacknowledged, whatever the broker sends at once. Beyond it the
/// socket is not read.
pub const BRIDGE_HELD_MAX: usize = 256;

/// Bytes of messages that a bridge holds unacknowledged. Beyond it the socket is not read; what is
/// being read comes on top.
pub const BRIDGE_HELD_BYTES_MAX: usize = 256 * 1024;

/// Bytes of messages that a bridge gives to the log at once. A larger message goes alone.
pub const BRIDGE_BATCH_BYTES_MAX: usize = 128 * 1024;

/// Time in ms for which a bridge expects a forwarded message back through its own subscriptions.
/// A later echo is stored as a message of the broker.
pub const BRIDGE_ECHO_MS: u64 = 60_000;

/// Echoes that a bridge expects, about 60 bytes each. At the bound the oldest is given up.
pub const BRIDGE_ECHOES_MAX: usize = 8_192;

/// Expected echoes that are stored with the cursors. Older ones do not survive a restart.
pub const BRIDGE_STORED_ECHOES_MAX: usize = 1_024;

/// Earlier pairs of address and client identifier that a bridge remembers.
pub const BRIDGE_FORMER_CLIENTS_MAX: usize = 8;

/// Earlier destinations or sets of filters that a bridge remembers. An older one counts as new.
pub const BRIDGE_FORMER_ROUTES_MAX: usize = 8;

/// Connections lost in a row during a subscription that count as its refusal.
pub const BRIDGE_REQUEST_LOSSES: u32 = 3;

/// First and longest pause in ms before a refused subscription is tried again.
pub const BRIDGE_REFUSED_REQUEST_PAUSE_MS: (u64, u64) = (2_000, 300_000);

/// The same, for each subscription that the broker refuses by closing the connection.
pub const BRIDGE_CLOSING_REQUEST_PAUSE_MS: (u64, u64) = (10_000, 1_200_000);

/// Bytes of messages that one read of a forwarding bridge is made into, beside the last one. The
/// rest of a batch is read again.
pub const BRIDGE_CHUNK_BYTES: usize = 1 << 20;

/// Filters in one SUBSCRIBE of a bridge; AWS IoT Core disconnects a client that sends more. The
/// others follow in further packets.
pub const BRIDGE_FILTERS_PER_PACKET_MAX: usize = 8;

/// Filters of one bridge. More are refused at start.
pub const BRIDGE_FILTERS_MAX: usize = 64;

/// Bytes that a bridge puts in front of the topics of its messages. A longer prefix is refused at
/// start.
pub const BRIDGE_PREFIX_BYTES_MAX: usize = 128;

/// Bridges of one gateway; each holds memory of its own. More are refused at start.
pub const BRIDGES_MAX: usize = 8;

/// First pause in ms before a broker that was lost is dialled again, on average three quarters of
/// it; doubles with each failure.
pub const BRIDGE_PAUSE_MS_MIN: u64 = 500;

/// Time between two CONNECT packets of a client. AWS IoT Core and Azure Event Grid allow no more.
pub const BRIDGE_CONNECT_INTERVAL: Duration = Duration::from_secs(1);

/// Longest pause in ms between two tries.
pub const BRIDGE_PAUSE_MS_MAX: u64 = 60_000;

/// A connection that lasted so long in ms starts the pauses anew.
pub const BRIDGE_STEADY_MS: u64 = 30_000;

/// Pause in ms before the log is tried again with what it refused: a full disk, a topic that cannot
/// be made.
pub const BRIDGE_RETRY_MS: u64 = 1_000;

const _: () = assert!(BRIDGE_BATCH_BYTES_MAX <= BRIDGE_HELD_BYTES_MAX);
