//! Where decoded requests go: the seam between connections and the rooms behind the Kafka API.
//!
//! What it is        [`handle_request`] is called by [`gate`], on the connection's shard, once per
//!                   request that is allowed and in the order in which the requests arrived on that
//!                   connection. It returns at once.
//! What it is not    a place where anybody waits, or where a rule of the protocol is decided: those
//!                   live in the cores.
//!
//! A request has two phases, as in Kafka and Redpanda:
//!
//! 1. **Enqueue**, inside [`handle_request`], synchronous. Whatever must keep the order of arrival
//!    happens here: decode, check, append to a local partition's log, or send one message per
//!    target shard ([`daemon_node::shard::Shard::send`], [`daemon_node::shard::Shard::call`]
//!    evaluated before the first await). Messages of one shard to another keep their order too, so
//!    that two produce requests of one connection meet a remote partition in order.
//! 2. **Answer**, at any later time: [`Reply`] is an owned value that travels into a task
//!    ([`Connection::spawn`]), into a partition's list of waiters, or into a message's answer. It
//!    is used up by [`Reply::send`], [`Reply::send_frame`], [`Reply::send_nothing`] (acks=0) or
//!    [`Reply::close`].
//!
//! The connection writes answers in the order of the requests, whatever order they are given in.
//!
//! Invariants        1. a [`Reply`] that is dropped unused closes its connection: a hole in the
//!                      order of answers would give a client somebody else's answer.
//!                   2. [`handle_request`] never blocks and never awaits.
//!                   3. a [`Reply`] stays on the shard of its connection; for work elsewhere keep
//!                      it here and `call` the other shard.
//!                   4. a request counts in no budget once it is answered or its connection is
//!                      closed, so that nothing may stay in a queue for it.
//!
//! What a handler has at hand
//! * [`RequestContext::decode`], which bounds the elements, and [`RequestContext::bytes_of`],
//!   which turns a sub-slice of the decoded message (record data) into `Bytes` without a copy.
//! * [`RequestContext::connection`]: who asks, and whether the connection is still open, for long
//!   polls ([`crate::connection::Connection::closed`]).
//! * `shard.state()` for partitions and the catalog, `shard.service()` for what handlers keep.
//! * memory: the frame is reserved already (until the answer is written). A handler that builds a
//!   large answer reserves from `shard.budgets().responses` first, and has it held until the answer
//!   is written ([`Reply::hold`]); for what holds no records `cluster_view::make_room` does both.
//!   An answer whose size is not known before it is built goes through `measured`.

mod alter_configs;
mod alter_partition_reassignments;
mod alter_replica_log_dirs;
mod api_versions;
mod cluster_view;
mod config_resource;
mod create_partitions;
mod create_topics;
mod deadline;
mod delete_records;
mod delete_topics;
mod describe_cluster;
mod describe_configs;
mod describe_log_dirs;
mod describe_producers;
mod describe_quorum;
mod describe_topic_partitions;
mod elect_leaders;
mod fan_out;
mod fetch;
mod find_coordinator;
mod gate;
mod group;
mod init_producer_id;
mod list_config_resources;
mod list_offsets;
mod list_partition_reassignments;
mod management;
mod measured;
mod metadata;
mod offset_for_leader_epoch;
mod partial_view;
mod produce;
mod sasl;
#[cfg(test)]
mod test_catalog;
mod transactions;

use std::collections::BTreeSet;
use std::rc::Rc;

use backpressure::memory_budget::Reservation;
use bytes::Bytes;
use daemon_node::shard::Shard;
use kafka_lite::api::{
    self, ApiKey, ListedResult, Request, RequestMessage, Response, ResponseMessage,
};
use kafka_lite::error::{DecodeError, EncodeError};
use kafka_lite::primitive::EncodedFrame;
use tracing::error;

use crate::connection::Connection;
use crate::refusals;

pub(crate) use elect_leaders::serve_transfers;
pub(crate) use fetch::{EmptyRuns, ReadAhead};
pub(super) use gate::admit;
pub(crate) use partial_view::PartialView;
pub(crate) use produce::{PendingProduces, StreamedProduce, expire_produces};

/// An answer as a frame, or why it has no form.
type Encoded = Result<EncodedFrame, EncodeError>;

/// One request as the connection read it.
#[derive(Clone, Debug)]
pub(super) struct RequestContext {
    /// The API.
    pub key: ApiKey,
    /// The version of the body; supported.
    pub version: i16,
    /// Comes back in the answer.
    pub correlation_id: i32,
    /// The connection it came from.
    pub connection: Rc<Connection>,
    frame: Bytes,
    client_id: Option<(usize, usize)>,
    body_start: usize,
}

/// The duty to answer one request.
#[derive(Debug)]
pub(super) struct Reply {
    key: ApiKey,
    version: i16,
    correlation_id: i32,
    connection: Rc<Connection>,
    sequence: u64,
    used: bool,
    epilogue: Option<Box<gate::Epilogue>>,
}

/// Takes one request. Phase one happens before it returns; the answer may come later.
fn handle_request(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    match request.key {
        ApiKey::ApiVersions => api_versions::handle(shard, request, reply),
        ApiKey::Produce => produce::handle(shard, request, reply),
        ApiKey::Fetch => fetch::handle(shard, request, reply),
        ApiKey::JoinGroup => group::join_group(shard, request, reply),
        ApiKey::SyncGroup => group::sync_group(shard, request, reply),
        ApiKey::Heartbeat => group::heartbeat(shard, request, reply),
        ApiKey::LeaveGroup => group::leave_group(shard, request, reply),
        ApiKey::OffsetCommit => group::offset_commit(shard, request, reply),
        ApiKey::TxnOffsetCommit => group::txn_offset_commit(shard, request, reply),
        ApiKey::OffsetFetch => group::offset_fetch(shard, request, reply),
        ApiKey::OffsetDelete => group::offset_delete(shard, request, reply),
        ApiKey::DescribeGroups => group::describe_groups(shard, request, reply),
        ApiKey::ListGroups => group::list_groups(shard, request, reply),
        ApiKey::DeleteGroups => group::delete_groups(shard, request, reply),
        ApiKey::Metadata => metadata::handle(shard, request, reply),
        ApiKey::CreateTopics => create_topics::handle(shard, request, reply),
        ApiKey::DeleteTopics => delete_topics::handle(shard, request, reply),
        ApiKey::CreatePartitions => create_partitions::handle(shard, request, reply),
        ApiKey::DescribeConfigs => describe_configs::handle(shard, request, reply),
        ApiKey::AlterConfigs => alter_configs::handle(shard, request, reply),
        ApiKey::IncrementalAlterConfigs => {
            alter_configs::handle_incremental(shard, request, reply);
        }
        ApiKey::ListConfigResources => list_config_resources::handle(shard, request, reply),
        ApiKey::DescribeCluster => describe_cluster::handle(shard, request, reply),
        ApiKey::DescribeTopicPartitions => {
            describe_topic_partitions::handle(shard, request, reply);
        }
        ApiKey::DescribeLogDirs => describe_log_dirs::handle(shard, request, reply),
        ApiKey::DescribeProducers => describe_producers::handle(shard, request, reply),
        ApiKey::ElectLeaders => elect_leaders::handle(shard, request, reply),
        ApiKey::FindCoordinator => find_coordinator::handle(shard, request, reply),
        ApiKey::InitProducerId => init_producer_id::handle(shard, request, reply),
        ApiKey::ListOffsets => list_offsets::handle(shard, request, reply),
        ApiKey::OffsetForLeaderEpoch => offset_for_leader_epoch::handle(shard, request, reply),
        ApiKey::DeleteRecords => delete_records::handle(shard, request, reply),
        ApiKey::AlterPartitionReassignments => {
            alter_partition_reassignments::handle(shard, request, reply);
        }
        ApiKey::AlterReplicaLogDirs => alter_replica_log_dirs::handle(shard, request, reply),
        ApiKey::DescribeQuorum => describe_quorum::handle(shard, request, reply),
        ApiKey::ListPartitionReassignments => {
            list_partition_reassignments::handle(shard, request, reply);
        }
        ApiKey::SaslHandshake => sasl::handshake(shard, request, reply),
        ApiKey::SaslAuthenticate => sasl::authenticate(shard, request, reply),
        ApiKey::DescribeAcls
        | ApiKey::DescribeUserScramCredentials
        | ApiKey::DescribeClientQuotas => management::describe(shard, request, reply),
        ApiKey::CreateAcls
        | ApiKey::DeleteAcls
        | ApiKey::AlterUserScramCredentials
        | ApiKey::AlterClientQuotas => management::alter(shard, request, reply),
        ApiKey::ConsumerGroupHeartbeat => group::consumer_group_heartbeat(shard, request, reply),
        ApiKey::ConsumerGroupDescribe => group::consumer_group_describe(shard, request, reply),
        ApiKey::AddPartitionsToTxn => transactions::add_partitions(shard, request, reply),
        ApiKey::AddOffsetsToTxn => transactions::add_offsets(shard, request, reply),
        ApiKey::EndTxn => transactions::end(shard, request, reply),
        ApiKey::WriteTxnMarkers => transactions::write_markers(shard, request, reply),
        ApiKey::ListTransactions => transactions::list(shard, request, reply),
        ApiKey::DescribeTransactions => transactions::describe(shard, request, reply),
    }
}

impl RequestContext {
    /// A request from its frame without the length prefix; `body` is a part of the frame.
    pub(crate) fn new(
        connection: Rc<Connection>,
        frame: Bytes,
        key: ApiKey,
        header: &kafka_lite::header::RequestHeader<'_>,
        body_length: usize,
    ) -> Self {
        // Header versions 1 and 2: key, version, correlation id and the two bytes of the length
        // before the client id.
        let client_id = header.client_id.map(|text| (10, 10 + text.len()));
        Self {
            key,
            version: header.version,
            correlation_id: header.correlation_id,
            connection,
            body_start: frame.len() - body_length,
            client_id,
            frame,
        }
    }

    /// The message. Handlers take memory for each of its elements, many times what the element has
    /// on the wire, so that the size of the frame is no bound.
    ///
    /// # Errors
    /// If it is not well formed, or has more elements than the node has memory for.
    pub(super) fn decode<'a, M: RequestMessage<'a>>(
        &'a self,
        shard: &Shard,
    ) -> Result<M, DecodeError> {
        let elements_max = shard
            .budgets()
            .plan
            .request_elements_max(shard.shard_count());
        api::decode_body_within(self.version, self.body(), elements_max)
    }

    /// As [`RequestContext::decode`], for a request of any API.
    fn decode_any(&self, shard: &Shard) -> Result<Request<'_>, DecodeError> {
        let elements_max = shard
            .budgets()
            .plan
            .request_elements_max(shard.shard_count());
        Request::decode_within(self.key, self.version, self.body(), elements_max)
    }

    /// The frame of an answer to this request.
    fn encode<'a, M: ResponseMessage<'a>>(&self, response: &M) -> Encoded {
        debug_assert_eq!(M::API.key, self.key, "the response is of the request's API");
        let encoder = self.connection.encoder();
        api::encode_response_into(encoder, self.correlation_id, self.version, response)
    }

    /// The bytes after the header.
    pub(super) fn body(&self) -> &[u8] {
        self.frame.get(self.body_start..).unwrap_or_default()
    }

    /// The name that the client gives itself.
    pub(super) fn client_id(&self) -> Option<&str> {
        let (start, end) = self.client_id?;
        std::str::from_utf8(self.frame.get(start..end)?).ok()
    }

    /// The part of the frame that `part` points to, kept by reference count instead of by borrow.
    ///
    /// # Panics
    /// If `part` is not a sub-slice of [`RequestContext::body`].
    pub(super) fn bytes_of(&self, part: &[u8]) -> Bytes {
        self.frame.slice_ref(part)
    }
}

/// The names with their places, without repetitions: clients expect one answer for each name, also
/// where it was refused because it stood twice.
fn each_name_once(names: &[String]) -> impl Iterator<Item = (usize, &String)> {
    let mut told = BTreeSet::new();
    let named = names.iter().enumerate();
    named.filter(move |(_, name)| told.insert(name.as_str()))
}

impl Reply {
    pub(crate) fn new(request: &RequestContext, sequence: u64) -> Self {
        Self {
            key: request.key,
            version: request.version,
            correlation_id: request.correlation_id,
            connection: Rc::clone(&request.connection),
            sequence,
            used: false,
            epilogue: None,
        }
    }

    /// Answers with a message of the request's API and version.
    pub(super) fn send<'a, M: ResponseMessage<'a>>(self, response: &M) {
        debug_assert_eq!(M::API.key, self.key, "the response is of the request's API");
        let encoder = self.connection.encoder();
        let frame = api::encode_response_into(encoder, self.correlation_id, self.version, response);
        self.send_encoded(frame);
    }

    /// Answers with results of which one at a time is built.
    async fn send_results<'a, R: ListedResult<'a>>(
        self,
        shard: &Shard,
        results: impl ExactSizeIterator<Item = R>,
    ) {
        debug_assert_eq!(R::API.key, self.key, "the response is of the request's API");
        let pause = || shard.yield_if_due();
        let frame = api::encode_results(self.correlation_id, self.version, results, pause).await;
        self.send_encoded(frame);
    }

    /// As [`Reply::send`], for a response of any API.
    fn send_any(self, response: &Response<'_>) {
        let frame = response.encode(self.correlation_id, self.version);
        self.send_encoded(frame);
    }

    fn send_encoded(self, frame: Encoded) {
        match frame {
            Ok(frame) => self.send_frame(frame),
            Err(reason) => {
                error!(
                    api = self.key.name(), version = self.version, %reason,
                    "failed to encode response"
                );
                self.close("failed to encode response");
            }
        }
    }

    /// Answers with a frame that is encoded already, length prefix and header included.
    pub(super) fn send_frame(mut self, frame: EncodedFrame) {
        let frame = match self.epilogue.take() {
            Some(mut epilogue) => epilogue.finish(frame, self.version),
            None => Some(frame),
        };
        if frame.is_none() {
            error!(
                api = self.key.name(),
                "failed to apply the ACLs to a response"
            );
            return self.close("failed to encode response");
        }
        self.used = true;
        self.connection.answer(self.sequence, frame);
    }

    /// Keeps the memory of the answer reserved until it is written.
    pub(super) fn hold(&self, memory: Reservation) {
        self.connection.hold(self.sequence, memory);
    }

    /// Waits until the earlier requests of the connection are answered, or it is closed: for
    /// answers that must know what those did. Costs the client nothing, since answers leave in
    /// order.
    pub(super) async fn turn(&self) {
        self.connection.turn(self.sequence).await;
    }

    /// Ends the request without an answer, as Kafka does for produce with acks=0.
    pub(super) fn send_nothing(mut self) {
        self.used = true;
        self.connection.answer(self.sequence, None);
    }

    /// Closes the connection instead of answering.
    pub(super) fn close(mut self, reason: &'static str) {
        self.used = true;
        self.connection.close(reason);
    }

    /// Closes the connection since the body is not what its version asks for.
    pub(super) fn close_undecodable(self, decode_error: &DecodeError) {
        let limit = match decode_error.expected == DecodeError::FEWER_ELEMENTS {
            true => &refusals::REQUEST_ELEMENTS,
            false => &refusals::INVALID_REQUEST,
        };
        let (peer, api, version) = (self.connection.peer(), self.key.name(), self.version);
        limit.reached(format_args!(
            "client {peer}, {api} version {version}: {decode_error}"
        ));
        self.close("failed to decode request");
    }

    /// The connection that waits for the answer.
    pub(super) fn connection(&self) -> &Rc<Connection> {
        &self.connection
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        if !self.used && !self.connection.is_closed() {
            error!(api = self.key.name(), "request dropped without a response");
            self.connection.close("request dropped without a response");
        }
    }
}
