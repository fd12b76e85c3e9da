//! The mirrors of one shard: the I/O for the state machines of the crates in `mirror/`.
//!
//! A partition is forwarded only by its leader, after it has claimed it. Without `[[mirror]]`,
//! nothing is created and nothing runs.
//!
//! Each folder has its own state on a shard, and imports only those above it:
//!
//! | Folder | Job |
//! |---|---|
//! | `base` | Limits, the state topic `__sluice_mirror`, and the partitions that are claimed |
//! | `link` | Sockets, certificates and tokens |
//! | `forward` | Runs a `mirror::Mirror`: reads, batches, retries, and schema ids for the centre |
//! | `downlink` | Runs a `Downlink`: appends, commands, and schemas from the centre |
//! | `operator` | Status, metrics, the status record, pause, replay and verify |
//! | `service` | The node's hooks; starts and stops mirrors, and hands their partitions over |

mod base;
mod downlink;
mod forward;
mod link;
mod operator;
mod service;

pub use downlink::commands;
pub use forward::{retry, selection};
pub use operator::fleet::send_last_status;
pub use operator::{control, replay, report, verify};
pub use service::{MirrorService, forward_last_events, reconnect_to_centre, store_progress};
