//! The rules of a cluster: everything between Raft, the log engine and the network that needs no
//! socket or thread, so that the simulator runs the same code as the broker.
#![forbid(unsafe_code)]

pub mod addresses;
mod batch_file;
pub mod control;
pub mod controller;
pub mod disk_health;
mod first_batches;
pub mod forward;
mod groups;
mod host;
mod join;
pub mod leaders;
pub mod link;
pub mod liveness;
pub mod message;
mod replica;
pub mod reported_epochs;
mod state;
mod survey;
pub mod time;

pub use first_batches::FirstBatches;
pub use groups::{GroupStats, Groups};
pub use host::{
    Event, GroupOptions, Host, LeaderStatus, Leadership, Members, Moving, Observer, Outcome,
    Refusal, Roles, Settings,
};
pub use join::JoinedBatch;
pub use message::{GroupFrame, GroupHeader};
pub use replica::{
    Admission, BatchRequest, CommittedMarker, CompactionPermit, Conditions, CopyProgress,
    DeleteError, GrantTicket, MarkerAppend, NoResponse, OpenError, Replica, SpareLogs,
    SuspectStatus, tiered_note, voters_version,
};
pub use state::{
    AppendCallback, GroupCoordinator, GroupHost, OnCorruption, StateError, StateLog, StateRecord,
    StateReplica, StateWriter,
};
pub use state::{
    GrantError, HostTask, Permit, TransactionCoordinator, TransactionHost, Verifier, VerifierHost,
    Writer, marker_of,
};
