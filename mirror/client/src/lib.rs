//! The Kafka client of a mirror and of a downlink, as a state machine without I/O.
//!
//! A [`Link`] connects to the brokers of one cluster, logs in, keeps its metadata and matches
//! responses with requests. It does not know what the requests carry: its owner gives each a
//! purpose, and gets that back with the response.
//!
//! [`fetched`] reads the records of a response. [`indexed`] has the collections in which an owner
//! keeps its partitions while they wait for a timer, a connection or a leader.
#![forbid(unsafe_code)]

pub mod fetched;
pub mod indexed;
mod link;
mod link_state;
mod output;
mod requests;

pub use link::{Answer, Link, Login, RequestKind, SendFault, creation, metadata};
pub use link_state::LinkState;
pub use output::{CloseCause, ConnectionId, LinkOutput};
pub use requests::{configs_request, is_elsewhere};
