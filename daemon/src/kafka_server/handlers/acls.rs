//! DescribeAcls, CreateAcls and DeleteAcls where everybody may do everything.
//!
//! What it is        the answer of a Kafka without an authorizer: SECURITY_DISABLED, which tools
//!                   that copy rules (MirrorMaker) take for "there is nothing to copy".
//! Source            Kafka 4.3 `AclApis`: one error at the top, or one for each rule or filter.
//!                   Those have no text here: an answer is never larger than its request.

use std::rc::Rc;

use kafka_lite::api::create_acls::{AclCreationResult, CreateAclsRequest, CreateAclsResponse};
use kafka_lite::api::delete_acls::{DeleteAclsFilterResult, DeleteAclsRequest, DeleteAclsResponse};
use kafka_lite::api::describe_acls::{DescribeAclsRequest, DescribeAclsResponse};
use kafka_lite::error_code::ErrorCode;
use node::shard::Shard;

use super::measured::{self, Built};
use super::{Reply, RequestContext};

/// Kafka's own words: scripts look for them.
const NO_AUTHORIZER: &str = "No Authorizer is configured on the broker";

/// Answers DescribeAcls.
pub(super) fn describe(shard: &Shard, request: &RequestContext, reply: Reply) {
    if let Err(error) = request.decode::<DescribeAclsRequest<'_>>(shard) {
        return reply.close_undecodable(&error);
    }
    reply.send(&DescribeAclsResponse {
        error_code: ErrorCode::SecurityDisabled,
        error_message: Some(NO_AUTHORIZER.into()),
        ..DescribeAclsResponse::default()
    });
}

/// Answers CreateAcls.
pub(super) fn create(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    measured::answer(shard, request, reply, async |shard, request| {
        refuse_creations(shard, request)
    });
}

fn refuse_creations(shard: &Rc<Shard>, request: &RequestContext) -> Built {
    let body: CreateAclsRequest<'_> = request.decode(shard)?;
    let results = body.creations.iter().map(|_| AclCreationResult {
        error_code: ErrorCode::SecurityDisabled,
        error_message: None,
    });
    Ok(request.encode(&CreateAclsResponse {
        results: results.collect(),
        ..CreateAclsResponse::default()
    }))
}

/// Answers DeleteAcls.
pub(super) fn delete(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    measured::answer(shard, request, reply, async |shard, request| {
        refuse_deletions(shard, request)
    });
}

fn refuse_deletions(shard: &Rc<Shard>, request: &RequestContext) -> Built {
    let body: DeleteAclsRequest<'_> = request.decode(shard)?;
    let filter_results = body.filters.iter().map(|_| DeleteAclsFilterResult {
        error_code: ErrorCode::SecurityDisabled,
        error_message: None,
        matching_acls: Vec::new(),
    });
    Ok(request.encode(&DeleteAclsResponse {
        filter_results: filter_results.collect(),
        ..DeleteAclsResponse::default()
    }))
}
