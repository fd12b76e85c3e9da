//! The rights, the record and the append of a will that is due.

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use cluster::forward::Sequence;
use daemon_access::listener::is_any_revoked;
use daemon_access::{Client, Listener};
use daemon_config::listener::Authentication;
use daemon_mqtt_storage::base::partitions::{PartitionRef, name_of};
use daemon_mqtt_storage::base::{BaseState, refusals, stall};
use daemon_mqtt_storage::log::rules;
use daemon_mqtt_storage::state::host::ShardHost;
use daemon_mqtt_storage::state::retained;
use daemon_mqtt_storage::state::retained::Retaining;
use daemon_node::shard::Shard;
use daemon_node_base::append::{AppendFault, AppendResult, Author};
use daemon_runtime::promise::Promise;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::{BatchBuilder, BatchOptions, BuildError, RecordHeader};
use mqtt::ordering::wills::{self, WillPublication};
use mqtt::ordering::{Appended, Publication};
use mqtt::session::Intent;
use mqtt::store::{Attempt, Outcome};
use mqtt::will::{LastWill, LoginKind};
use mqtt_mapping::mapping::{DeviceTime, Publisher, Target};
use mqtt_mapping::partition::PartitionName;
use mqtt_mapping::record::DELIVERY;
use security::acl::Operation;
use security::revocation;

use super::OwnerShard;
use crate::client::ClientState;
use crate::intake::direct::DirectBatch;
use crate::intake::faults::{is_without_controller, outcome_of, report};
use crate::intake::own_record::{OwnRecord, RULES_POSTPONED, place_of, retaining};

/// Publishes the will, unless the `unsettled` attempt has done so or its user may no longer.
pub(super) async fn attempt(
    shard: &Rc<Shard>,
    client_id: &Arc<str>,
    will: &LastWill,
    unsettled: Option<Intent>,
) -> Attempt {
    let route = async || {
        if !is_allowed(shard, client_id, will).await {
            return Err(Attempt::Finished);
        }
        let (user, appending) = (will.user_name(), rules::enter(shard).await);
        let placing = place_of(shard, Publisher { client_id, user }, &will.message);
        let Some(placed) = stall::unless_stalled(shard, placing).await else {
            return Err(Attempt::Failed(None));
        };
        match placed {
            Ok((place, mut target)) => {
                // A time in its payload is that of the connection's start.
                target.time = DeviceTime::Unwanted;
                Ok(RoutedWill {
                    shard,
                    client_id,
                    will,
                    place,
                    target,
                    retained: None,
                    result: None,
                    _appending: appending,
                })
            }
            Err(RULES_POSTPONED) => Err(Attempt::Failed(None)),
            Err(code) if is_without_controller(shard, code) => Err(Attempt::Failed(None)),
            Err(code) => Err(refused(client_id, code)),
        }
    };
    wills::attempt(&ShardHost::new(shard), &OwnerShard(shard), unsettled, route).await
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
            let login = &ClientState::of(shard).login;
            login.has_user(&user.name).await
        }
    };
    if !is_allowed {
        let resource = format_args!("Mqtt:{topic}");
        client.report_denial(shard, "will", Operation::Write, resource);
    }
    is_allowed
}

struct RoutedWill<'a> {
    shard: &'a Rc<Shard>,
    client_id: &'a Arc<str>,
    will: &'a LastWill,
    place: PartitionRef,
    target: Target,
    retained: Option<Retaining>,
    /// Absent if no batch could be built.
    result: Option<Promise<AppendResult>>,
    _appending: rules::Appending,
}

impl WillPublication for RoutedWill<'_> {
    async fn admit(&mut self) {
        let message = &self.will.message;
        if message.retain
            && let Some(admission) = retained::admit_unless_stalled(self.shard, message).await
        {
            self.retained = retaining(self.shard, admission, message, self.client_id);
        }
    }
}

impl Publication for RoutedWill<'_> {
    type Refusal = Attempt;

    fn partition(&self) -> PartitionName {
        name_of(self.place)
    }

    fn append(&mut self, delivery: [u8; 16]) {
        let (shard, place) = (self.shard, self.place);
        let built = batch_of(
            shard,
            self.client_id,
            self.will,
            (place, &self.target),
            delivery,
        );
        if let Ok((author, batch)) = built {
            let batch = DirectBatch {
                place,
                author,
                sequence: Sequence::default(),
                bytes: batch.into(),
                urgency: storage_journal::flush::Urgency::Lone,
                retained: self.retained.iter().map(Retaining::ticket).collect(),
            };
            self.result = Some(batch.append(shard));
        }
    }

    async fn appended(&mut self) -> Appended<Attempt> {
        let Some(result) = self.result.take() else {
            return Appended::Refused(refused(self.client_id, ErrorCode::RecordListTooLarge));
        };
        let shard = Rc::clone(self.shard);
        let client_id = Arc::clone(self.client_id);
        let place = self.place;
        let qos = self.will.message.qos;
        let topic = self.will.message.topic.clone();
        let mut target = self.target.clone();
        // A will is no reading, so the fields of the key are not expected.
        target.has_key_fields = None;
        let retained = self.retained.take();
        let completed = async move {
            let offset = match result.await {
                Ok(appended) => appended.base_offset,
                Err(fault) => return failed(&shard, &client_id, place, &fault),
            };
            BaseState::of(&shard)
                .metrics
                .count_publish(qos, &topic, &target);
            let messages = Vec::from_iter(retained.map(|message| (offset, message)));
            match retained::retain(&shard, place, messages).await {
                Ok(()) => Appended::At(offset),
                Err(_logged) => Appended::Unknown,
            }
        };
        // A full disk responds with a refusal, after which the will is tried again.
        if stall::cause(self.shard) == Some(stall::Cause::NoSpace) {
            return completed.await;
        }
        // Its client may return while the disk stalls, so there can be no further attempt.
        let bytes = self.will.message.payload.len();
        let completed = stall::defer(self.shard, bytes, Box::pin(completed)).await;
        completed.unwrap_or(Appended::Refused(Attempt::Finished))
    }

    /// [`Self::appended`] has done that.
    async fn retain(&mut self, _offset: i64) -> bool {
        true
    }
}

/// The batch, and an author that keeps a transform from running twice on a stored will.
fn batch_of(
    shard: &Rc<Shard>,
    client_id: &str,
    will: &LastWill,
    (place, target): (PartitionRef, &Target),
    delivery: [u8; 16],
) -> Result<(Author, Vec<u8>), BuildError> {
    let (mut builder, now_ms) = (
        BatchBuilder::new(BatchOptions::default()),
        shard.wall_clock_ms(),
    );
    builder.set_clock_tag(shard.clock_tag());
    let deployment = daemon_node::ingest::deployment(shard, &target.topic);
    let transformed = will.transformed.as_deref();
    let Some(record) = transformed.filter(|one| Some(one.deployment) == deployment) else {
        let mut record = OwnRecord::new(shard, place, &will.message, target, client_id);
        record.delivery = Some(delivery);
        record.append_to(&mut builder, now_ms)?;
        return Ok((Author::MqttClient, builder.finish()?));
    };
    let headers = record.headers.iter();
    let headers = headers.map(|(key, value)| (key.as_slice(), value.as_deref()));
    let headers = headers.chain([(DELIVERY, Some(&delivery[..]))]);
    let headers: Vec<_> = headers
        .map(|(key, value)| RecordHeader { key, value })
        .collect();
    let value = record.has_value.then_some(&will.message.payload[..]);
    builder.append(now_ms, record.key.as_deref(), value, &headers)?;
    Ok((Author::Broker, builder.finish()?))
}

fn failed(
    shard: &Rc<Shard>,
    client_id: &str,
    place: PartitionRef,
    fault: &AppendFault,
) -> Appended<Attempt> {
    report(shard, place, fault);
    let is_retriable = matches!(
        fault.error,
        ErrorCode::KafkaStorageError
            | ErrorCode::NotEnoughReplicas
            | ErrorCode::NotLeaderOrFollower
            | ErrorCode::RequestTimedOut
            | ErrorCode::UnknownTopicOrPartition
    );
    if outcome_of(fault) == Outcome::Unknown {
        Appended::Unknown
    } else if is_retriable {
        Appended::Refused(Attempt::Failed(None))
    } else {
        Appended::Refused(refused(client_id, fault.error))
    }
}

fn refused(client_id: &str, code: ErrorCode) -> Attempt {
    refusals::WILL_LOST.reached(format_args!("client {client_id:?}: {}", code.name()));
    Attempt::Finished
}
