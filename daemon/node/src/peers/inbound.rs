//! Reads the links of another node's shard, and passes each frame to the shard that it is for.
//!
//! No lane waits for something that needs the same lane:
//!
//! | lane | waits for | which is freed by |
//! |---|---|---|
//! | control, responses | nothing | |
//! | data | the receive budget | this node's disk |
//! | requests | the budget `peer_calls` | handlers, which may use the other three lanes |

use std::convert::Infallible;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use cluster::GroupHeader;
use cluster::leaders::Source;
use cluster::link::{
    ControlMessage, FrameLimits, Greeting, Lane, RequestHeader, ResponseHeader, decode,
    decode_first,
};
use daemon_node_base::ShardId;
use daemon_runtime::frame_pool;
use daemon_runtime::notify::Step;
use daemon_runtime::task;
use storage_segments::log_key::LogKey;

use super::limits::{FRAME_OVERHEAD_BYTES, LINK_SETUP_WAIT, POLL_INTERVAL, WRITE_BYTES_MAX};
use super::link::{FrameReader, Link};
use super::rejections::invalid;
use super::session::Session;
use super::{Endpoint, calls, poll_until, raft_id, until};
use crate::controller::{self, CONTROLLER_SHARD};
use crate::route::CONTROLLER_KEY;
use crate::shard::Shard;

/// Bytes of batches that the data links of one shard have received and that are still in use. They
/// may be freed on any shard, which is why this is not a `MemoryBudget`.
#[derive(Clone, Debug, Default)]
pub(super) struct ReceiveBudget(Arc<AtomicUsize>);

/// Bytes that are counted in a [`ReceiveBudget`].
struct Charge {
    budget: ReceiveBudget,
    bytes: usize,
}

/// A payload that is counted until its last slice is dropped.
struct Charged {
    payload: Bytes,
    _charge: Charge,
}

impl ReceiveBudget {
    pub(super) fn used_bytes(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    /// Waits until less than `limit` is used. One frame may exceed it, so that none is too large.
    async fn charge(&self, bytes: usize, limit: usize) -> Charge {
        while self.used_bytes() >= limit {
            task::sleep(POLL_INTERVAL).await;
        }
        self.0.fetch_add(bytes, Ordering::Relaxed);
        let budget = self.clone();
        Charge { budget, bytes }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.budget.0.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.payload
    }
}

/// One link that is being read.
struct Inbound<'a> {
    shard: &'a Rc<Shard>,
    session: &'a Rc<Session>,
    reader: &'a mut FrameReader,
    limits: FrameLimits,
}

/// Reads a link until it fails, is replaced, or its session ends.
pub(super) async fn receive(
    shard: &Rc<Shard>,
    endpoint: &Endpoint,
    session: &Rc<Session>,
    mut link: Link,
    greeting: &Greeting,
) -> io::Result<()> {
    let (key, replaced) = ((greeting.lane, greeting.shard), Rc::new(Step::default()));
    if let Some(older) = session
        .inbound
        .borrow_mut()
        .insert(key, Rc::clone(&replaced))
    {
        older.take();
    }
    let source = Source {
        node: session.card.node,
        link: (u64::from(shard.id()) << 48) + shard.next_connection_id() + 1,
    };
    let batch_bytes_max = usize::try_from(shard.budgets().plan.request_bytes_max());
    let payload_bytes_max = batch_bytes_max.map_or(usize::MAX, |bytes| bytes + WRITE_BYTES_MAX);
    let mut inbound = Inbound {
        shard,
        session,
        reader: &mut link.reader,
        limits: FrameLimits::lane(payload_bytes_max),
    };
    let reading = async {
        // The groups would drop their responses to a node that they cannot reach yet.
        poll_until(LINK_SETUP_WAIT, || session.outbound.borrow().is_some()).await;
        loop {
            match greeting.lane {
                Lane::Control => inbound.read_control(endpoint, source).await?,
                Lane::Data => inbound.read_data().await?,
                Lane::Requests => inbound.read_request().await?,
                Lane::Responses => inbound.read_response().await?,
                Lane::Beats => return Err(invalid("beats on a link of a shard")),
            }
            shard.wait_until_not_congested().await;
        }
    };
    let ended = until(&session.closed, until(&replaced, Box::pin(reading))).await;
    if greeting.lane == Lane::Control {
        endpoint.change_leaders(|table| table.handle_link_closed(source));
    }
    let failure: Option<io::Result<Infallible>> = ended.flatten();
    failure.transpose().map(drop)
}

impl Inbound<'_> {
    async fn read_control(&mut self, endpoint: &Endpoint, source: Source) -> io::Result<()> {
        let size = self.reader.size(FrameLimits::lane(0)).await?;
        match self.reader.header(size.header_bytes).await? {
            ControlMessage::Group(header) => self.deliver(header, Bytes::new()),
            ControlMessage::Leader(announcement) => {
                endpoint.change_leaders(|table| table.handle_announcement(source, announcement));
            }
        }
        Ok(())
    }

    async fn read_data(&mut self) -> io::Result<()> {
        let size = self.reader.size(self.limits).await?;
        let header = self.reader.header(size.header_bytes).await?;
        let bytes = frame_pool::buffer_bytes(size.payload_bytes) + FRAME_OVERHEAD_BYTES;
        let limit = usize::try_from(self.shard.budgets().plan.peer_receive_bytes());
        let budget = &self.shard.peers().received;
        let charge = budget.charge(bytes, limit.unwrap_or(usize::MAX)).await;
        let payload = Bytes::from_owner(Charged {
            payload: self.reader.bytes(size.payload_bytes).await?,
            _charge: charge,
        });
        self.deliver(header, payload);
        Ok(())
    }

    fn deliver(&self, header: GroupHeader, payload: Bytes) {
        let from = raft_id(self.session.card.node);
        if let Some(owner) = owner(self.shard, header.group) {
            self.shard.send(owner, move |there| {
                there.state().groups().handle_frame(from, header, payload);
            });
        }
    }

    async fn read_request(&mut self) -> io::Result<()> {
        let size = self.reader.size(self.limits).await?;
        let bytes = frame_pool::buffer_bytes(size.total_bytes()) + FRAME_OVERHEAD_BYTES;
        let budget = &self.shard.budgets().peer_calls;
        let reservation = budget
            .reserve(u64::try_from(bytes).unwrap_or(u64::MAX))
            .await;
        let mut header = self.reader.bytes(size.total_bytes()).await?;
        let payload = header.split_off(size.header_bytes);
        let (request, body) = decode_first::<RequestHeader>(&header).map_err(invalid)?;
        let served = calls::dispatch(self.shard, self.session.card.node, request, body, payload);
        let session = Rc::clone(self.session);
        task::spawn_unboxed(async move {
            if let Some(response) = served.await
                && !session.closed.is_taken()
            {
                session.responses.push((response, reservation));
            }
        });
        Ok(())
    }

    async fn read_response(&mut self) -> io::Result<()> {
        let size = self.reader.size(self.limits).await?;
        let mut header = self.reader.bytes(size.total_bytes()).await?;
        let payload = header.split_off(size.header_bytes);
        let ResponseHeader { call, .. } = decode(&header).map_err(invalid)?;
        if call.shard >= self.shard.shard_count() {
            return Err(invalid("a response for a shard that does not exist"));
        }
        let from = self.session.card.node;
        self.shard.send(call.shard, move |caller| {
            let calls = &caller.peers().calls;
            calls.handle_response(from, call.number, (header, payload));
        });
        Ok(())
    }
}

/// The shard that has this node's replica of a group, as far as this shard knows.
pub(crate) fn owner(shard: &Shard, group: LogKey) -> Option<ShardId> {
    if shard.shard_count() == 1 || shard.state().groups().get(group).is_some() {
        return Some(shard.id());
    }
    if group == CONTROLLER_KEY {
        return Some(CONTROLLER_SHARD);
    }
    let catalog = shard.state().try_catalog()?;
    controller::place(
        shard,
        catalog.topic_by_id(&group.topic_id)?,
        group.partition,
    )
}
