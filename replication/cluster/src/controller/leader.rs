//! Calls to the controller's leader: the confirmed commit, and the append of a planned change.
//!
//! Invariants        1. a change is appended only at the offset at which it was planned, so it was
//!                      planned on everything that precedes it in the log.
//!                   2. a leader reports its commit only after a majority has confirmed that no
//!                      later term had begun when the call arrived.

use std::time::Duration;

use bytes::Bytes;
use kafka_lite::error_code::ErrorCode;
use replication::{NodeId, planted};
use serde::{Deserialize, Serialize};

use super::{AppendFailure, CatalogLog, ControllerNode};
use crate::host::{Host, Leadership};

/// Time for a voter to report its term. The links declare a silent node down within it.
const TERM_TIMEOUT: Duration = Duration::from_secs(1);

/// A call to the controller of another node. Variants are only added at the end.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Request {
    /// To a voter: its term.
    Term,
    /// To the leader: the end of the committed log.
    Commit,
    /// To the leader: append the batch in the payload.
    Append {
        /// The only base offset that it may get.
        offset: i64,
    },
}

/// The response to a [`Request`]. Variants are only added at the end.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Response {
    /// The voter's term.
    Term(u32),
    /// The log is committed up to here, with the batch if there was one.
    Committed {
        /// Exclusive.
        end_offset: i64,
    },
    /// Not the leader, or the log has grown: nothing was appended.
    Retry,
    /// The batch may still be committed.
    Unknown,
    /// The log refused the batch with this error code.
    Refused(i16),
}

impl<H: Host> CatalogLog<H> {
    /// Responds to a call from any node.
    pub async fn handle(
        &self,
        node: &impl ControllerNode,
        request: Request,
        batch: Bytes,
    ) -> Response {
        match (request, self.replica.leadership()) {
            (Request::Term, _) => Response::Term(self.replica.term()),
            (Request::Commit, Some(leadership)) => {
                let end_offset = self.replica.high_watermark();
                let is_current = planted!(ControllerSkipsConfirmation)
                    || self.is_term_current(node, leadership.term).await;
                match is_current {
                    true => Response::Committed { end_offset },
                    false => Response::Retry,
                }
            }
            (Request::Append { offset }, Some(leadership)) => {
                self.append_at(node, leadership, offset, batch).await
            }
            (Request::Commit | Request::Append { .. }, None) => Response::Retry,
        }
    }

    async fn append_at(
        &self,
        node: &impl ControllerNode,
        leadership: Leadership,
        offset: i64,
        batch: Bytes,
    ) -> Response {
        let is_at_end =
            self.replica.log().log_end_offset() == offset || planted!(ControllerAppendsStalePlan);
        // A batch that waits for disk space is not in the log yet, hence the flag.
        if !is_at_end || self.is_appending.replace(true) {
            return Response::Retry;
        }
        let result = node.append(leadership, batch).await;
        self.is_appending.set(false);
        match result {
            Ok(()) => Response::Committed {
                end_offset: self.replica.high_watermark(),
            },
            Err(AppendFailure::Unknown) if planted!(ControllerRetriesUnknown) => Response::Retry,
            Err(AppendFailure::Unknown) => Response::Unknown,
            Err(AppendFailure::Refused(ErrorCode::NotLeaderOrFollower)) => Response::Retry,
            Err(AppendFailure::Refused(code)) => Response::Refused(code.code()),
        }
    }

    /// Whether a majority of the voters knows no term above `term`.
    async fn is_term_current(&self, node: &impl ControllerNode, term: u32) -> bool {
        let (own, set) = self
            .replica
            .with_raft(|raft| (raft.node(), raft.voters().set.clone()));
        let mut confirmed = vec![own];
        for side in [set.voters(), set.outgoing()] {
            let has_majority = |confirmed: &[NodeId]| {
                let count = side.iter().filter(|one| confirmed.contains(one)).count();
                side.is_empty() || 2 * count > side.len()
            };
            for voter in side {
                if has_majority(&confirmed) || confirmed.contains(voter) {
                    continue;
                }
                let asked = node.call(*voter, Request::Term, Bytes::new(), TERM_TIMEOUT);
                if matches!(asked.await, Response::Term(known) if known <= term) {
                    confirmed.push(*voter);
                }
            }
            if !has_majority(&confirmed) {
                return false;
            }
        }
        true
    }
}
