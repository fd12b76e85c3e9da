//! One attempt to publish a will that is due.
//!
//! Invariants        1. a majority confirms the home before each append. A home that is cut off
//!                      loses its relayed clients, which may be connected to its successor.
//!                   2. after an unknown outcome the log is searched, as for QoS 2, before the will
//!                      is appended again.

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use access::listener::is_any_revoked;
use access::{Client, Listener};
use config::listener::Authentication;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::{BatchBuilder, BatchOptions, BuildError, RecordHeader};
use mqtt::mapping::{Publisher, Target};
use mqtt::record::DELIVERY;
use mqtt::session::Intent;
use mqtt::store::{Attempt, Outcome};
use mqtt::will::{LastWill, LoginKind};
use node::append::Location;
use node::partition::{AppendFault, AppendResult, Author};
use node::peers::Sequence;
use node::shard::Shard;
use runtime::promise::{Promise, promise};
use security::acl::Operation;
use security::revocation;

use super::wills;
use crate::fetch::end_offset;
use crate::publish::{
    OwnRecord, RULES_POSTPONED, is_without_controller, outcome_of, place_of, report, retaining,
};
use crate::retained::{self, Admission};
use crate::{MqttService, home, refusals, rules, sessions};

/// Publishes the will, unless the `unsettled` attempt has done so or its user may no longer.
pub(super) async fn attempt(
    shard: &Rc<Shard>,
    client_id: &Arc<str>,
    will: &LastWill,
    unsettled: Option<Intent>,
) -> Attempt {
    if let Some(intent) = &unsettled {
        let _turn = wills(shard).searches.reserve(1).await;
        match Box::pin(sessions::recover(shard, intent)).await {
            Ok(Outcome::Stored) => return Attempt::Finished,
            Ok(Outcome::Absent) => {}
            Ok(Outcome::Unknown) | Err(_) => return Attempt::Failed(unsettled),
        }
    }
    if !is_allowed(shard, client_id, will).await {
        return Attempt::Finished;
    }
    let user = will.user_name();
    let _appending = rules::enter(shard).await;
    match place_of(shard, Publisher { client_id, user }, &will.message).await {
        Ok((place, target)) => publish(shard, client_id, will, (place, &target)).await,
        Err(RULES_POSTPONED) => Attempt::Failed(None),
        Err(code) if is_without_controller(shard, code) => Attempt::Failed(None),
        Err(code) => refused(client_id, code),
    }
}

/// Whether the will's login is still valid, and its user may write its topic.
async fn is_allowed(shard: &Rc<Shard>, client_id: &str, will: &LastWill) -> bool {
    let Some(user) = &will.user else {
        return true;
    };
    // This kind of client is judged by its name and address alone.
    let listener = Listener::of_other_node("last will", Authentication::Mtls);
    let client = Client::logged_in(listener, SocketAddr::new(user.address, 0), &user.name);
    let topic = &will.message.topic;
    let may_write = || {
        let access = client.access(shard);
        access.allows_mqtt(Operation::Write, client_id, topic)
            && !revocation::is_disconnected(&shard.catalog(), &user.name, user.valid_since)
    };
    let is_allowed = match user.login {
        LoginKind::Certificate => !is_any_revoked(&user.credentials) && may_write(),
        LoginKind::Password => {
            let current = revocation::password_fingerprint(&shard.catalog(), &user.name);
            current.is_some_and(|one| user.credentials.contains(&one)) && may_write()
        }
        LoginKind::PasswordFile => {
            let login = &shard.service::<MqttService>().login;
            login.has_user(&user.name).await
        }
    };
    if !is_allowed {
        let resource = format_args!("Mqtt:{topic}");
        client.report_denial(shard, "will", Operation::Write, resource);
    }
    is_allowed
}

async fn publish(
    shard: &Rc<Shard>,
    client_id: &Arc<str>,
    will: &LastWill,
    (place, target): (Location, &Target),
) -> Attempt {
    let Ok(offset) = end_offset(shard, place).await else {
        return Attempt::Failed(None);
    };
    let intent = Intent {
        name: sessions::name_of(place),
        offset,
        delivery: uuid::Uuid::new_v4().into_bytes(),
    };
    if !sessions::confirm(shard).await {
        return Attempt::Failed(None);
    }
    let message = &will.message;
    let admission = match message.retain {
        true => retained::admit(shard, message).await,
        false => Admission::Unneeded,
    };
    let retained = retaining(shard, admission, message, client_id);
    let Ok((author, batch)) = batch_of(shard, client_id, will, (place, target), &intent) else {
        return refused(client_id, ErrorCode::RecordListTooLarge);
    };
    let offset = match append(shard, place, author, batch).await {
        Ok(appended) => appended.base_offset,
        Err(fault) => return failed(shard, client_id, place, (&fault, intent)),
    };
    let metrics = &shard.service::<MqttService>().metrics;
    metrics.count_publish(message.qos, target.rule);
    let retained = retained.map(|message| (offset, message));
    match retained::retain(shard, place, retained.into_iter().collect()).await {
        Ok(()) => Attempt::Finished,
        // The search finds the message and retains it.
        Err(_logged) => Attempt::Failed(Some(intent)),
    }
}

/// The batch, and an author that keeps a transform from running twice on a stored will.
fn batch_of(
    shard: &Rc<Shard>,
    client_id: &str,
    will: &LastWill,
    (place, target): (Location, &Target),
    intent: &Intent,
) -> Result<(Author, Vec<u8>), BuildError> {
    let (mut builder, now_ms) = (
        BatchBuilder::new(BatchOptions::default()),
        shard.wall_clock_ms(),
    );
    let deployment = node::ingest::deployment(shard, &target.topic);
    let transformed = will.transformed.as_deref();
    let Some(record) = transformed.filter(|one| Some(one.deployment) == deployment) else {
        let mut record = OwnRecord::new(shard, place, &will.message, target, client_id);
        record.delivery = Some(intent.delivery);
        record.append_to(&mut builder, now_ms)?;
        return Ok((Author::MqttClient, builder.finish()?));
    };
    let headers = record.headers.iter();
    let headers = headers.map(|(key, value)| (key.as_slice(), value.as_deref()));
    let headers = headers.chain([(DELIVERY, Some(&intent.delivery[..]))]);
    let headers: Vec<_> = headers
        .map(|(key, value)| RecordHeader { key, value })
        .collect();
    let value = record.has_value.then_some(&will.message.payload[..]);
    builder.append(now_ms, record.key.as_deref(), value, &headers)?;
    Ok((Author::Broker, builder.finish()?))
}

fn append(
    shard: &Rc<Shard>,
    place: Location,
    author: Author,
    batch: Vec<u8>,
) -> Promise<AppendResult> {
    let (fulfil, result) = promise();
    let writer = (author, &Sequence::default());
    home::append_as(shard, place, writer, batch, |one| fulfil.fulfil(one));
    result
}

fn failed(
    shard: &Rc<Shard>,
    client_id: &str,
    place: Location,
    (fault, intent): (&AppendFault, Intent),
) -> Attempt {
    report(shard, place, fault);
    let is_retriable = matches!(
        fault.error,
        ErrorCode::KafkaStorageError
            | ErrorCode::NotEnoughReplicas
            | ErrorCode::UnknownTopicOrPartition
    );
    if outcome_of(fault) == Outcome::Unknown {
        Attempt::Failed(Some(intent))
    } else if is_retriable {
        Attempt::Failed(None)
    } else {
        refused(client_id, fault.error)
    }
}

fn refused(client_id: &str, code: ErrorCode) -> Attempt {
    refusals::WILL_LOST.reached(format_args!("client {client_id:?}: {}", code.name()));
    Attempt::Finished
}
