//! DescribeAcls, CreateAcls and DeleteAcls.

use std::collections::BTreeSet;

use kafka_lite::api::Response;
use kafka_lite::api::create_acls::{
    AclCreation, AclCreationResult, CreateAclsRequest, CreateAclsResponse,
};
use kafka_lite::api::delete_acls::{
    DeleteAclsFilter, DeleteAclsFilterResult, DeleteAclsMatchingAcl, DeleteAclsRequest,
    DeleteAclsResponse,
};
use kafka_lite::api::describe_acls::{
    AclDescription, DescribeAclsRequest, DescribeAclsResource, DescribeAclsResponse,
};
use kafka_lite::catalog::{CatalogSnapshot, Command};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::order::CollectByInsert;

use super::{Edits, Fault, invalid, outcome};
use crate::acl::{Acl, AclFields, Permission, SPACE};
use crate::limits::SPARE_DENIALS;
use crate::{principal, user};

/// Kafka's own words: scripts look for them.
const NO_AUTHORIZER: &str = "No Authorizer is configured on the broker";

pub(in crate::kafka) fn creation<'a>(one: &'a AclCreation<'_>) -> AclFields<'a> {
    AclFields {
        resource_type: one.resource_type,
        name: Some(&one.resource_name),
        pattern_type: one.resource_pattern_type,
        principal: Some(&one.principal),
        host: Some(&one.host),
        operation: one.operation,
        permission: one.permission_type,
    }
}

pub(in crate::kafka) fn deletion<'a>(one: &'a DeleteAclsFilter<'_>) -> AclFields<'a> {
    AclFields {
        resource_type: one.resource_type_filter,
        name: one.resource_name_filter.as_deref(),
        pattern_type: one.pattern_type_filter,
        principal: one.principal_filter.as_deref(),
        host: one.host_filter.as_deref(),
        operation: one.operation,
        permission: one.permission_type,
    }
}

pub(in crate::kafka) fn deleted<'a>(one: &'a DeleteAclsMatchingAcl<'_>) -> AclFields<'a> {
    AclFields {
        resource_type: one.resource_type,
        name: Some(&one.resource_name),
        pattern_type: one.pattern_type,
        principal: Some(&one.principal),
        host: Some(&one.host),
        operation: one.operation,
        permission: one.permission_type,
    }
}

/// All rules. Those of one resource follow each other.
fn stored(catalog: &CatalogSnapshot) -> impl Iterator<Item = Acl> {
    catalog
        .entries(SPACE)
        .filter_map(|(key, _)| Acl::from_key(key))
}

pub(super) async fn describe<F: Future<Output = ()>>(
    body: &DescribeAclsRequest<'_>,
    catalog: &CatalogSnapshot,
    pause: impl Fn() -> F,
) -> Response<'static> {
    let filter = AclFields {
        resource_type: body.resource_type_filter,
        name: body.resource_name_filter.as_deref(),
        pattern_type: body.pattern_type_filter,
        principal: body.principal_filter.as_deref(),
        host: body.host_filter.as_deref(),
        operation: body.operation,
        permission: body.permission_type,
    };
    if !filter.is_valid_filter() {
        return refuse_description(ErrorCode::InvalidRequest);
    }
    let mut resources: Vec<DescribeAclsResource<'static>> = Vec::new();
    for acl in stored(catalog) {
        pause().await;
        if !filter.matches(&acl) {
            continue;
        }
        let description = AclDescription {
            principal: acl.principal().into(),
            host: acl.host.to_string().into(),
            operation: acl.operation.code(),
            permission_type: acl.permission.code(),
        };
        let kind = (acl.resource_type.code(), acl.pattern_type.code());
        match resources.last_mut() {
            Some(last)
                if (last.resource_type, last.pattern_type) == kind
                    && last.resource_name == *acl.name =>
            {
                last.acls.push(description);
            }
            Some(_) | None => resources.push(DescribeAclsResource {
                resource_type: kind.0,
                resource_name: acl.name.to_string().into(),
                pattern_type: kind.1,
                acls: vec![description],
            }),
        }
    }
    Response::DescribeAcls(DescribeAclsResponse {
        resources,
        ..DescribeAclsResponse::default()
    })
}

/// The number of further denials that are stored however full the catalog is.
fn guaranteed_denials(catalog: &CatalogSnapshot) -> usize {
    let denials = stored(catalog).filter(|acl| acl.permission == Permission::Deny);
    let denials = denials.count();
    let others = catalog.entries(SPACE).count() - denials + catalog.entries(user::SPACE).count();
    (others + SPARE_DENIALS).saturating_sub(denials)
}

/// `denials_left` is what remains of [`guaranteed_denials`], once a request has needed it.
pub(super) fn add(
    acl: &Acl,
    edits: &mut Edits<'_, '_>,
    denials_left: &mut Option<usize>,
) -> Result<(), Fault> {
    let (key, value) = (acl.key(), Some(Vec::new()));
    if acl.permission == Permission::Deny && edits.catalog.entry(SPACE, &key).is_none() {
        let left = denials_left.get_or_insert_with(|| guaranteed_denials(edits.catalog));
        if *left > 0 {
            *left -= 1;
            let space = SPACE.to_owned();
            edits.commands.push(Command::SetEntry { space, key, value });
            return Ok(());
        }
    }
    edits.set(SPACE, &key, value)
}

pub(super) fn create(body: &CreateAclsRequest<'_>, edits: &mut Edits<'_, '_>) -> Response<'static> {
    let mut denials_left = None;
    let results = body.creations.iter().map(|one| {
        let acl = Acl::from_fields(&creation(one));
        let acl = acl.and_then(|acl| {
            // A user with a password may have any name.
            let is_known = edits.catalog.entry(user::SPACE, &acl.user).is_some();
            match principal::check_user(&acl.user) {
                Err(reason) if !is_known => Err(format!("The user {reason}")),
                Ok(()) | Err(_) => Ok(acl),
            }
        });
        let acl = acl.map_err(invalid);
        let (error_code, error_message) =
            outcome(acl.and_then(|acl| add(&acl, edits, &mut denials_left)));
        AclCreationResult {
            error_code,
            error_message,
        }
    });
    Response::CreateAcls(CreateAclsResponse {
        throttle_time_ms: 0,
        results: results.collect(),
    })
}

/// A rule that several filters match is reported for the first, which bounds the response.
pub(super) fn delete(body: &DeleteAclsRequest<'_>, edits: &mut Edits<'_, '_>) -> Response<'static> {
    let mut remaining: BTreeSet<Acl> = stored(edits.catalog).collect_by_insert();
    let results = body.filters.iter().map(deletion).map(|filter| {
        let mut result = DeleteAclsFilterResult::default();
        if !filter.is_valid_filter() {
            (result.error_code, result.error_message) = outcome(Err(invalid("Invalid filter")));
            return result;
        }
        remaining.retain(|acl| {
            if !filter.matches(acl) {
                return true;
            }
            let (error_code, error_message) = outcome(edits.set(SPACE, &acl.key(), None));
            result.matching_acls.push(DeleteAclsMatchingAcl {
                error_code,
                error_message,
                resource_type: acl.resource_type.code(),
                resource_name: acl.name.to_string().into(),
                pattern_type: acl.pattern_type.code(),
                principal: acl.principal().into(),
                host: acl.host.to_string().into(),
                operation: acl.operation.code(),
                permission_type: acl.permission.code(),
            });
            false
        });
        result
    });
    Response::DeleteAcls(DeleteAclsResponse {
        throttle_time_ms: 0,
        filter_results: results.collect(),
    })
}

pub(super) fn refuse_description(error_code: ErrorCode) -> Response<'static> {
    Response::DescribeAcls(DescribeAclsResponse {
        error_code,
        error_message: (error_code == ErrorCode::SecurityDisabled).then(|| NO_AUTHORIZER.into()),
        ..DescribeAclsResponse::default()
    })
}

/// The results have no text, so that the response is never larger than its request.
pub(super) fn refuse_creations(
    body: &CreateAclsRequest<'_>,
    error_code: ErrorCode,
) -> Response<'static> {
    let result = AclCreationResult {
        error_code,
        error_message: None,
    };
    Response::CreateAcls(CreateAclsResponse {
        throttle_time_ms: 0,
        results: vec![result; body.creations.len()],
    })
}

pub(super) fn refuse_deletions(
    body: &DeleteAclsRequest<'_>,
    error_code: ErrorCode,
) -> Response<'static> {
    let result = DeleteAclsFilterResult {
        error_code,
        ..DeleteAclsFilterResult::default()
    };
    Response::DeleteAcls(DeleteAclsResponse {
        throttle_time_ms: 0,
        filter_results: vec![result; body.filters.len()],
    })
}
