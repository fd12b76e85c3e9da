//! DescribeUserScramCredentials and AlterUserScramCredentials.
//!
//! Invariants        1. the changes that one request makes to one user succeed or fail together.

use std::collections::BTreeMap;

use kafka_lite::api::Response;
use kafka_lite::api::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
    AlterUserScramCredentialsResult, ScramCredentialUpsertion,
};
use kafka_lite::api::describe_user_scram_credentials::{
    CredentialInfo, DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
    DescribeUserScramCredentialsResult,
};
use kafka_lite::catalog::CatalogSnapshot;
use kafka_lite::error_code::ErrorCode;

use super::{Edits, Fault, outcome};
use crate::acl::WILDCARD;
use crate::limits::{ITERATIONS, SALT_BYTES_MAX};
use crate::user::{Credential, DECOY_ENTRY, Hash, SPACE, check_name, decode, encode};

/// The number of a mechanism with its new credential, or with `None` to delete it.
type Edit<'a, 'b> = (i8, Option<&'a ScramCredentialUpsertion<'b>>);

pub(super) fn describe(
    body: &DescribeUserScramCredentialsRequest<'_>,
    catalog: &CatalogSnapshot,
) -> Response<'static> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for user in body.users.iter().flatten() {
        *counts.entry(&*user.name).or_default() += 1;
    }
    if counts.is_empty() {
        counts.extend(catalog.entries(SPACE).map(|(name, _)| (name, 1)));
    }
    let results = counts.into_iter().map(|(name, count)| {
        let stored = catalog.entry(SPACE, name).filter(|_| count == 1);
        let (error_code, error_message) = outcome(match stored {
            Some(_) => Ok(()),
            None if count > 1 => Err((
                ErrorCode::DuplicateResource,
                "The user is named twice".into(),
            )),
            None => Err((
                ErrorCode::ResourceNotFound,
                "The user does not exist".into(),
            )),
        });
        let infos = decode(stored.unwrap_or_default())
            .into_iter()
            .map(|one| CredentialInfo {
                mechanism: one.hash.code(),
                iterations: one.iterations.cast_signed(),
            });
        DescribeUserScramCredentialsResult {
            user: name.to_owned().into(),
            error_code,
            error_message,
            credential_infos: infos.collect(),
        }
    });
    Response::DescribeUserScramCredentials(DescribeUserScramCredentialsResponse {
        results: results.collect(),
        ..DescribeUserScramCredentialsResponse::default()
    })
}

fn by_user<'a, 'b>(
    body: &'a AlterUserScramCredentialsRequest<'b>,
) -> BTreeMap<&'a str, Vec<Edit<'a, 'b>>> {
    let mut users: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    for one in &body.deletions {
        users
            .entry(&*one.name)
            .or_default()
            .push((one.mechanism, None));
    }
    for one in &body.upsertions {
        users
            .entry(&*one.name)
            .or_default()
            .push((one.mechanism, Some(one)));
    }
    users
}

fn respond(results: Vec<AlterUserScramCredentialsResult<'static>>) -> Response<'static> {
    Response::AlterUserScramCredentials(AlterUserScramCredentialsResponse {
        throttle_time_ms: 0,
        results,
    })
}

pub(super) fn alter(
    body: &AlterUserScramCredentialsRequest<'_>,
    edits: &mut Edits<'_, '_>,
    random: &[u8],
) -> Response<'static> {
    let (space, key) = DECOY_ENTRY;
    let decoy_key = edits.catalog.entry(space, key).unwrap_or(random).to_vec();
    if let Err((code, _)) = edits.set(space, key, Some(decoy_key)) {
        return refuse_changes(body, code);
    }
    let results = by_user(body).into_iter().map(|(name, changes)| {
        let stored = edited(edits.catalog, name, &changes);
        let (error_code, error_message) =
            outcome(stored.and_then(|new| edits.set(SPACE, name, new)));
        AlterUserScramCredentialsResult {
            user: name.to_owned().into(),
            error_code,
            error_message,
        }
    });
    respond(results.collect())
}

/// The new entry of a user; `None` if no credential is left.
fn edited(
    catalog: &CatalogSnapshot,
    name: &str,
    changes: &[Edit<'_, '_>],
) -> Result<Option<Vec<u8>>, Fault> {
    check_name(name).map_err(|reason| unacceptable(format!("The user name {reason}")))?;
    if name == WILDCARD {
        return Err(unacceptable("The user name * stands for all users in ACLs"));
    }
    let mut credentials = decode(catalog.entry(SPACE, name).unwrap_or_default());
    let mut changed = Vec::new();
    for (code, upsertion) in changes {
        let unknown = || {
            (
                ErrorCode::UnsupportedSaslMechanism,
                "Unknown SCRAM mechanism".to_owned(),
            )
        };
        let hash = Hash::from_code(*code).ok_or_else(unknown)?;
        if changed.contains(&hash) {
            let message = "A user credential cannot be altered twice in the same request";
            return Err((ErrorCode::DuplicateResource, message.to_owned()));
        }
        changed.push(hash);
        if upsertion.is_none() && credentials.iter().all(|one| one.hash != hash) {
            let message = "Attempt to delete a user credential that does not exist";
            return Err((ErrorCode::ResourceNotFound, message.to_owned()));
        }
        credentials.retain(|one| one.hash != hash);
        credentials.extend(upsertion.map(|new| credential(hash, new)).transpose()?);
    }
    credentials.sort_by_key(|one| one.hash);
    Ok((!credentials.is_empty()).then(|| encode(&credentials)))
}

fn credential(hash: Hash, new: &ScramCredentialUpsertion<'_>) -> Result<Credential, Fault> {
    let iterations = new.iterations.cast_unsigned();
    if !ITERATIONS.contains(&iterations) {
        let (least, most) = ITERATIONS.into_inner();
        return Err(unacceptable(format!(
            "Iterations must be between {least} and {most}"
        )));
    }
    if !(1..=SALT_BYTES_MAX).contains(&new.salt.len()) {
        return Err(unacceptable(format!(
            "The salt must have 1 to {SALT_BYTES_MAX} bytes"
        )));
    }
    if new.salted_password.len() != hash.size_bytes() {
        return Err(unacceptable(
            "The salted password has the wrong length for its mechanism",
        ));
    }
    Ok(Credential::new(
        hash,
        iterations,
        &new.salt,
        &new.salted_password,
    ))
}

fn unacceptable(message: impl Into<String>) -> Fault {
    (ErrorCode::UnacceptableCredential, message.into())
}

pub(super) fn refuse_changes(
    body: &AlterUserScramCredentialsRequest<'_>,
    error_code: ErrorCode,
) -> Response<'static> {
    let results = by_user(body)
        .into_keys()
        .map(|name| AlterUserScramCredentialsResult {
            user: name.to_owned().into(),
            error_code,
            error_message: None,
        });
    respond(results.collect())
}

pub(super) fn refuse_description(
    body: &DescribeUserScramCredentialsRequest<'_>,
    error_code: ErrorCode,
) -> Response<'static> {
    let results = body
        .users
        .iter()
        .flatten()
        .map(|user| DescribeUserScramCredentialsResult {
            user: user.name.to_string().into(),
            error_code,
            ..DescribeUserScramCredentialsResult::default()
        });
    Response::DescribeUserScramCredentials(DescribeUserScramCredentialsResponse {
        error_code,
        results: results.collect(),
        ..DescribeUserScramCredentialsResponse::default()
    })
}
