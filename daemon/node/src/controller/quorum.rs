//! Calls to the controller's leader: the confirmed commit, and the append of a planned change.
//!
//! Invariants        1. a change is appended only at the offset at which it was planned, so it was
//!                      planned on everything that precedes it in the log.
//!                   2. a leader reports its commit only after a majority has confirmed that no
//!                      later term had begun when the call arrived.

use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kafka_lite::error_code::ErrorCode;
use replication::NodeId;
use serde::{Deserialize, Serialize};

use super::{CONTROLLER_SHARD, Controller};
use crate::append::append_in;
use crate::limits::CONTROLLER_QUORUM_TIMEOUT;
use crate::peers::{self, Call, CallError};
use crate::shard::Shard;

/// Time for a voter to report its term. The links declare a silent node down within it.
const TERM_TIMEOUT: Duration = Duration::from_secs(1);

/// Time for the leader to commit a change. A leader without a majority steps down long before, so
/// this only bounds the wait for a slow disk.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Pause before a leader is asked again: short against an election.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// A call to the controller of another node. Variants are only added at the end.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Request {
    /// To a voter: its term.
    Term,
    /// To the leader: the end of the committed log.
    Commit,
    /// To the leader: append the batch in the payload at exactly this offset.
    Append { offset: i64 },
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Response {
    Term(u32),
    Committed {
        end_offset: i64,
    },
    /// Not the leader, or the log has grown: nothing was appended.
    Retry,
    /// The batch may still be committed.
    Unknown,
    /// The log refused the batch with this error code.
    Refused(i16),
}

impl Call for Request {
    const ID: u16 = 20;
    type Response = Response;
}

/// Serves the calls of other controllers on this shard.
pub(crate) fn serve(shard: &Shard) {
    let handler = |shard: Rc<Shard>, _from: i32, request: Request, batch: Bytes| async move {
        let response = shard.call_with(CONTROLLER_SHARD, move |zero, answer| {
            let zero = Rc::clone(zero);
            drop(monoio::spawn(async move {
                let response = match zero.controller() {
                    Some(controller) => controller.handle(&zero, request, batch).await,
                    None => Response::Retry,
                };
                answer.send(&zero, response);
            }));
        });
        (response.await, Bytes::new())
    };
    peers::serve::<Request, _, _>(shard, handler);
    super::operations::serve_progress(shard);
    super::describe::serve(shard);
}

impl Controller {
    /// Applies everything that was committed before the call, or fails at `deadline`.
    pub(super) async fn catch_up(
        &self,
        shard: &Rc<Shard>,
        deadline: Instant,
    ) -> Result<(), ErrorCode> {
        loop {
            let timeout = CONTROLLER_QUORUM_TIMEOUT;
            let asked = self.call_leader(shard, Request::Commit, Bytes::new(), timeout);
            if let Ok(Response::Committed { end_offset }) = asked.await {
                let is_applied = self.wait_until_applied(end_offset, Instant::now() + timeout);
                return is_applied
                    .await
                    .then_some(())
                    .ok_or(ErrorCode::NotController);
            }
            if Instant::now() >= deadline {
                return Err(ErrorCode::NotController);
            }
            monoio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Has the leader commit a batch that was planned at `offset`, and applies it. `false` if
    /// nothing was appended and the change must be planned again.
    pub(super) async fn forward(
        &self,
        shard: &Rc<Shard>,
        offset: i64,
        batch: Bytes,
    ) -> Result<bool, ErrorCode> {
        let request = Request::Append { offset };
        match self
            .call_leader(shard, request, batch, COMMIT_TIMEOUT)
            .await
        {
            Ok(Response::Committed { end_offset }) => {
                let deadline = Instant::now() + COMMIT_TIMEOUT;
                let is_applied = self.wait_until_applied(end_offset, deadline).await;
                is_applied.then_some(true).ok_or(ErrorCode::RequestTimedOut)
            }
            Ok(Response::Retry) | Err(CallError::NotSent) => {
                monoio::time::sleep(RETRY_PAUSE).await;
                Ok(false)
            }
            Ok(Response::Refused(code)) => Err(ErrorCode::from_code(code)),
            Ok(Response::Unknown | Response::Term(_)) | Err(CallError::Unknown) => {
                Err(ErrorCode::RequestTimedOut)
            }
        }
    }

    async fn call_leader(
        &self,
        shard: &Rc<Shard>,
        request: Request,
        batch: Bytes,
        timeout: Duration,
    ) -> Result<Response, CallError> {
        let leader = self.partition.replica().leader();
        let leader = leader.ok_or(CallError::NotSent)?.0.cast_signed();
        Ok(peers::call(shard, leader, request, batch, timeout).await?.0)
    }

    async fn handle(&self, shard: &Rc<Shard>, request: Request, batch: Bytes) -> Response {
        match (request, self.partition.leadership()) {
            (Request::Term, _) => Response::Term(self.partition.replica().term()),
            (Request::Commit, Some(leadership)) => {
                let end_offset = self.partition.high_watermark();
                match self.is_term_current(shard, leadership.term).await {
                    true => Response::Committed { end_offset },
                    false => Response::Retry,
                }
            }
            (Request::Append { offset }, Some(leadership)) => {
                // A batch that waits for disk space is not in the log yet, hence the flag.
                let is_at_end = self.partition.log().log_end_offset() == offset;
                if !is_at_end || self.is_appending.replace(true) {
                    return Response::Retry;
                }
                let result = append_in(shard, &self.partition, leadership, batch).await;
                self.is_appending.set(false);
                match result {
                    Ok(_appended) => Response::Committed {
                        end_offset: self.partition.high_watermark(),
                    },
                    Err(fault) if fault.is_unknown => Response::Unknown,
                    Err(fault) if fault.error == ErrorCode::NotLeaderOrFollower => Response::Retry,
                    Err(fault) => Response::Refused(fault.error.code()),
                }
            }
            (Request::Commit | Request::Append { .. }, None) => Response::Retry,
        }
    }

    /// Whether a majority of the voters knows no term above `term`.
    async fn is_term_current(&self, shard: &Rc<Shard>, term: u32) -> bool {
        let set = self
            .partition
            .replica()
            .with_raft(|raft| raft.voters().set.clone());
        let mut confirmed = vec![NodeId(shard.node_id().cast_unsigned())];
        for side in [set.voters(), set.outgoing()] {
            let has_majority = |confirmed: &[NodeId]| {
                let count = side.iter().filter(|node| confirmed.contains(node)).count();
                side.is_empty() || 2 * count > side.len()
            };
            for node in side {
                if has_majority(&confirmed) || confirmed.contains(node) {
                    continue;
                }
                let id = node.0.cast_signed();
                let asked = peers::call(shard, id, Request::Term, Bytes::new(), TERM_TIMEOUT);
                if matches!(asked.await, Ok((Response::Term(known), _)) if known <= term) {
                    confirmed.push(*node);
                }
            }
            if !has_majority(&confirmed) {
                return false;
            }
        }
        true
    }
}
