//! DescribeUserScramCredentials and AlterUserScramCredentials.
//!
//! Invariants        1. the changes that one request makes to one user succeed or fail together.
//!                   2. replacing a credential changes the password, so it removes those that the
//!                      request does not set. Adding a mechanism keeps the other.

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
use kafka_lite::order::StableSort;

use super::{Edits, Fault, Node, outcome};
use crate::acl::{ANONYMOUS, WILDCARD};
use crate::imported::ImportedHash;
use crate::limits::{DISCONNECTS_MAX, ITERATIONS, SALT_BYTES_MAX};
use crate::revocation;
use crate::user::{
    Credential, DECOY_ENTRY, DISCONNECT_CODE, Hash, IMPORTED_CODE, IMPORTED_FORMAT, SPACE,
    UNKNOWN_CODE, check_name, decode, encode, imported,
};

/// The number of a mechanism with its new credential, or with `None` to delete it.
type Edit<'a, 'b> = (i8, Option<&'a ScramCredentialUpsertion<'b>>);

pub(super) async fn describe<F: Future<Output = ()>>(
    body: &DescribeUserScramCredentialsRequest<'_>,
    catalog: &CatalogSnapshot,
    pause: impl Fn() -> F,
) -> Response<'static> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for user in body.users.iter().flatten() {
        *counts.entry(&*user.name).or_default() += 1;
    }
    if counts.is_empty() {
        counts.extend(catalog.entries(SPACE).map(|(name, _)| (name, 1)));
    }
    let mut results = Vec::with_capacity(counts.len());
    for (name, count) in counts {
        pause().await;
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
        results.push(DescribeUserScramCredentialsResult {
            user: name.to_owned().into(),
            error_code,
            error_message,
            credential_infos: infos(stored.unwrap_or_default()),
        });
    }
    Response::DescribeUserScramCredentials(DescribeUserScramCredentialsResponse {
        results,
        ..DescribeUserScramCredentialsResponse::default()
    })
}

fn infos(stored: &[u8]) -> Vec<CredentialInfo> {
    let scram = decode(stored).into_iter();
    let scram = scram.map(|one| (one.hash.code(), one.iterations.cast_signed()));
    let mut all: Vec<_> = scram
        .chain(imported(stored).map(|_| (UNKNOWN_CODE, 0)))
        .collect();
    all.sort_unstable();
    let info = |(mechanism, iterations)| CredentialInfo {
        mechanism,
        iterations,
    };
    all.into_iter().map(info).collect()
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
    node: Node<'_>,
) -> Response<'static> {
    if let Err((code, _)) = ensure_decoy_key(edits, node) {
        return refuse_changes(body, code);
    }
    let results = by_user(body).into_iter().map(|(name, changes)| {
        let (error_code, error_message) = outcome(alter_user(edits, node, name, &changes));
        AlterUserScramCredentialsResult {
            user: name.to_owned().into(),
            error_code,
            error_message,
        }
    });
    respond(results.collect())
}

pub(super) fn ensure_decoy_key(edits: &mut Edits<'_, '_>, node: Node<'_>) -> Result<(), Fault> {
    let (space, key) = DECOY_ENTRY;
    let decoy_key = edits.catalog.entry(space, key).unwrap_or(node.random);
    edits.set(space, key, Some(decoy_key.to_vec()))
}

pub(super) fn alter_user(
    edits: &mut Edits<'_, '_>,
    node: Node<'_>,
    name: &str,
    changes: &[Edit<'_, '_>],
) -> Result<(), Fault> {
    check_name(name).map_err(|reason| unacceptable(format!("The user name {reason}")))?;
    if name == WILDCARD {
        return Err(unacceptable("The user name * stands for all users in ACLs"));
    }
    let stored = edits.catalog.entry(SPACE, name).unwrap_or_default();
    let new = match changes {
        [(DISCONNECT_CODE, None)] => return disconnect(edits, name),
        [(IMPORTED_CODE, Some(new))] => Some(import(&new.salted_password, node)?),
        [(IMPORTED_CODE, None)] if stored.first() == Some(&IMPORTED_FORMAT) => None,
        _ => edited(stored, changes)?,
    };
    let is_deleted = new.is_none();
    if name == ANONYMOUS && edits.catalog.entry(SPACE, name).is_none() {
        return Err(unacceptable(
            "The user name ANONYMOUS stands for clients without a name",
        ));
    }
    edits.set(SPACE, name, new)?;
    if is_deleted {
        // A full catalog must not prevent a deletion, which closes the connections in any case.
        let _full: Result<(), Fault> = disconnect(edits, name);
    }
    Ok(())
}

/// Ends the logins and sessions that the user has now.
pub(super) fn disconnect(edits: &mut Edits<'_, '_>, name: &str) -> Result<(), Fault> {
    let (catalog, space) = (edits.catalog, revocation::SPACE);
    // Removals come first: a later one could undo another disconnect of this request.
    let is_first = !edits.has_changed(space);
    let excess = (catalog.entries(space).count() + 1).saturating_sub(DISCONNECTS_MAX);
    if is_first && excess > 0 {
        let mut earlier: Vec<_> = catalog.entries(space).collect();
        earlier.sort_unstable_by_key(|(_, stored)| revocation::decode(stored));
        for (oldest, _) in earlier.into_iter().take(excess) {
            edits.set(space, oldest, None)?;
        }
    }
    edits.set(space, name, Some(catalog.version().to_be_bytes().to_vec()))
}

/// The entry of a user with this hash.
fn import(text: &[u8], node: Node<'_>) -> Result<Vec<u8>, Fault> {
    let hash = ImportedHash::parse(&String::from_utf8_lossy(text));
    let needed = hash.map_err(unacceptable)?.memory_bytes();
    if 5 * needed > 3 * node.memory_bytes {
        return Err(unacceptable(format!(
            "The argon2id hash takes {} MiB, more than 60% of the broker's `memory`",
            needed >> 20
        )));
    }
    if needed > node.check_bytes_max {
        return Err(unacceptable(format!(
            "The argon2id hash takes {} MiB, but only {} MiB of the broker's memory are free. {}",
            needed >> 20,
            node.check_bytes_max >> 20,
            node.memory_advice
        )));
    }
    Ok([&[IMPORTED_FORMAT], text].concat())
}

/// The new entry of a user with SCRAM credentials; `None` if no credential is left.
fn edited(stored: &[u8], changes: &[Edit<'_, '_>]) -> Result<Option<Vec<u8>>, Fault> {
    let (mut credentials, mut added) = (decode(stored), Vec::new());
    let mut is_new_password = false;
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
        let exists = credentials.iter().any(|one| one.hash == hash);
        if upsertion.is_none() && !exists {
            let message = "Attempt to delete a user credential that does not exist";
            return Err((ErrorCode::ResourceNotFound, message.to_owned()));
        }
        is_new_password |= upsertion.is_some() && exists;
        credentials.retain(|one| one.hash != hash);
        added.extend(upsertion.map(|new| credential(hash, new)).transpose()?);
    }
    added.stable_sort_by_key(|one| one.hash);
    if !is_new_password {
        added.append(&mut credentials);
    }
    Ok((!added.is_empty()).then(|| encode(&added)))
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
