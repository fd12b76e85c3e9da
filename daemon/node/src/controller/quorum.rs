//! What the controller's log needs from this node: calls to the others, appends, and the shards.

use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cluster::Leadership;
use cluster::controller::{AppendFailure, ControllerNode, Request, Response};
use daemon_runtime::task;
use kafka_lite::catalog::Applied;
use kafka_lite::error_code::ErrorCode;
use replication::NodeId;

use super::{CONTROLLER_SHARD, Controller};
use crate::append::append_in;
use crate::peers::{self, Call, CallError};
use crate::shard::Shard;

impl Call for Request {
    const ID: u16 = 20;
    type Response = Response;
}

/// Serves the calls of other controllers on this shard.
pub(crate) fn serve(shard: &Shard) {
    let handler = |shard: Rc<Shard>, _from: i32, request: Request, batch: Bytes| async move {
        let response = shard.call_with(CONTROLLER_SHARD, move |zero, answer| {
            let zero = Rc::clone(zero);
            task::spawn(async move {
                let response = match zero.controller() {
                    Some(controller) => {
                        controller
                            .log
                            .handle(&controller.on(&zero), request, batch)
                            .await
                    }
                    None => Response::Retry,
                };
                answer.send(&zero, response);
            });
        });
        (response.await, Bytes::new())
    };
    peers::serve::<Request, _, _>(shard, handler);
    super::operations::serve_progress(shard);
    super::describe::serve(shard);
}

/// The controller with its shard.
pub(super) struct OnShard<'a> {
    controller: &'a Controller,
    shard: &'a Rc<Shard>,
}

impl Controller {
    pub(super) fn on<'a>(&'a self, shard: &'a Rc<Shard>) -> OnShard<'a> {
        let controller = self;
        OnShard { controller, shard }
    }

    /// Applies everything that was committed before the call, or fails at `deadline`.
    pub(super) async fn catch_up(
        &self,
        shard: &Rc<Shard>,
        deadline: Instant,
    ) -> Result<(), ErrorCode> {
        let timeout = deadline.saturating_duration_since(Instant::now());
        self.log.catch_up(&self.on(shard), timeout).await
    }
}

impl ControllerNode for OnShard<'_> {
    fn wall_clock_ms(&self) -> i64 {
        self.shard.wall_clock_ms()
    }

    async fn call(
        &self,
        node: NodeId,
        request: Request,
        batch: Bytes,
        timeout: Duration,
    ) -> Response {
        match peers::call(self.shard, node.0.cast_signed(), request, batch, timeout).await {
            Ok((response, _)) => response,
            Err(CallError::NotSent) => Response::Retry,
            Err(CallError::Unknown) => Response::Unknown,
        }
    }

    async fn append(&self, leadership: Leadership, batch: Bytes) -> Result<(), AppendFailure> {
        match append_in(
            self.shard,
            &self.controller.partition,
            leadership,
            storage_journal::flush::Urgency::Prompt,
            batch,
        )
        .await
        {
            Ok(_appended) => Ok(()),
            Err(fault) if fault.is_unknown => Err(AppendFailure::Unknown),
            Err(fault) => Err(AppendFailure::Refused(fault.error)),
        }
    }

    async fn store_committed(&self, end_offset: i64) {
        let stored = self.controller.store_progress(self.shard, |progress| {
            progress.controller_offset = progress.controller_offset.max(end_offset);
        });
        stored.await;
    }

    async fn handle_applied(&self, applied: Vec<Applied>) {
        self.controller
            .apply_everywhere(self.shard, applied.into())
            .await;
    }
}
