//! The rules of membership: who founds a cluster, who may join or return, and what follows from it.
//!
//! What it is        functions of the catalog and of what the seeds have responded.
//! What it is not    the controller's log or any call; the daemon makes those.
//! Invariants        1. among empty directories at most one founds a cluster.
//!                   2. a directory never changes its cluster or its node id.
//!                   3. a node id belongs to one directory, also after that one is lost.
//! Reading order     `visit`, `founding`, `conversion`, `admission`, `copies`, `voters`,
//!                   `operations`; then `roles`, `upgrade`, `recovery`.

mod admission;
mod conversion;
mod copies;
mod founding;
mod operations;
mod rebuild;
mod recovery;
mod release;
mod roles;
mod tolerance;
mod upgrade;
mod visit;
mod voters;

#[cfg(test)]
mod copy_tests;
#[cfg(test)]
mod move_tests;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod two_node_tests;

pub use admission::{
    Admission, MembershipRefusal, admit, check_claim, predecessor, replaced_peers,
};
pub use conversion::{ConversionStep, conversion_step};
pub use copies::{
    Claimant, Credentials, NEW_ADDRESS_DELAY, Observations, REPLICATED_NODES_MIN, Rejection,
    RejectionAction, Verdict, accepts_rejection, judge, judge_starting_duplicate,
    yield_to_duplicate, yield_to_older_cluster,
};
pub use founding::{Absence, NextStep, NoResponse, Seed, next_step, preferred_node_id};
pub use operations::{Operation, Plan, finish_removals, plan_operation};
pub use rebuild::{Rebuild, RebuildRequest, plan_rebuild};
pub use recovery::plan_recovery;
pub use release::{GreetingAppendix, HOSTS_SPACE, LOGINS_SPACE, MemberRelease};
pub use roles::{plan_roles, roles, witness_obstacle};
pub use tolerance::{Group, Tolerance};
pub use upgrade::{next_protocol_version, offered_versions, version_refusal};
pub use visit::{Candidate, Claim, Incarnation, JoinRequest, Visit, VisitResponse};
pub use voters::{ControllerMembers, NODES_MAX, controller_members};
