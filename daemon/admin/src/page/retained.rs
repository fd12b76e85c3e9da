//! Retained messages on the page: their list, one message, and its deletion.
//!
//! Invariant         whoever may subscribe to an MQTT topic sees its message, of whatever size.
//!                   That needs no right on `__mqtt_retained`, from which a large one is read.

use std::rc::Rc;
use std::time::Instant;

use axum::http::StatusCode;
use daemon_mqtt::{Deletion, delete_retained};
use daemon_node::shard::Shard;
use kafka_lite::catalog::MQTT_RETAINED_TOPIC;
use kafka_lite::order::StableSort;
use security::access::ReadableTopics;
use security::acl::Operation;
use serde::{Deserialize, Serialize};
use web::guard::OPEN_LISTENER;
use web::limits::{READ_BYTES, ROWS_MAX, SEARCH_TIME_MAX, VALUE_BYTES_MAX};
use web::natural_order;
use web::pages::retained::{self as page, Retained};
use web::search::{Excerpt, Filter, Start};

use super::clients::{ask_home, silent_home};
use super::limits::{RETAINED_PREVIEW_BYTES, RETAINED_READ_BYTES_MAX, RETAINED_ROUNDS_MAX};
use super::questions::{Asker, Question, RetainedTopics};
use super::views::paginate;
use super::{Caller, Refusal, Visit, not_found, records};

/// One page of messages and the topic after which the next one starts, or why there are none.
type Listed = Result<(Vec<Retained>, Option<String>), String>;

/// For the home node of MQTT.
#[derive(Serialize, Deserialize)]
pub(super) struct DeleteRetained {
    topic: String,
    user: Option<String>,
}

impl Question for DeleteRetained {
    const ID: u16 = 155;
    type Answer = Deletion;

    async fn answer(self, shard: &Rc<Shard>) -> Deletion {
        // In a task of its own, so that no timeout cancels it between its two appends.
        let deleted = shard.call_async(shard.id(), move |shard| async move {
            delete_retained(&shard, self.topic.into(), self.user.as_deref()).await
        });
        deleted.await
    }
}

pub(super) async fn list(visit: &mut Visit) -> Result<Listed, Refusal> {
    // The topic of a retained message is the key of a record.
    if visit.context.is_open {
        return Ok(Err(OPEN_LISTENER.to_owned()));
    }
    let query = &visit.context.query;
    let filter = query.get("filter").unwrap_or("#").to_owned();
    let after = query.text("after").to_owned();
    let readable = ReadableTopics::of(visit.caller.access());
    visit
        .gather(move |asker| find_retained(asker, readable, filter, after))
        .await
}

async fn find_retained(
    asker: Rc<Asker>,
    readable: ReadableTopics,
    filter: String,
    mut after: String,
) -> Listed {
    if !mqtt_wire::filter::is_topic_filter(&filter) {
        return Err(format!(
            "“{filter}” is not an MQTT topic filter such as plant/+/temperature."
        ));
    }
    let mut visible: Vec<Retained> = Vec::new();
    for _ in 0..RETAINED_ROUNDS_MAX {
        let question = RetainedTopics {
            filter: filter.clone(),
            after,
        };
        let listed = ask_home(Rc::clone(&asker), question)
            .await
            .unwrap_or_default();
        let is_last = listed.len() <= ROWS_MAX;
        after = listed
            .last()
            .map(|last| last.topic.clone())
            .unwrap_or_default();
        visible.extend(
            listed
                .into_iter()
                .filter(|one| readable.contains(&one.topic)),
        );
        if is_last || visible.len() > ROWS_MAX {
            let next = paginate(&mut visible, |one| one.topic.clone());
            visible.stable_sort_by(|left, right| natural_order::compare(&left.topic, &right.topic));
            add_large_payloads(&asker, &mut visible).await;
            return Ok((visible, next));
        }
    }
    Err("Many topics match that you may not read. Use a narrower filter.".to_owned())
}

/// The index of retained messages has only the small payloads in memory.
async fn add_large_payloads(asker: &Asker, messages: &mut [Retained]) {
    let (started, mut read_bytes) = (Instant::now(), 0);
    for message in messages
        .iter_mut()
        .filter(|message| message.content.is_none())
    {
        if read_bytes >= RETAINED_READ_BYTES_MAX || started.elapsed() >= SEARCH_TIME_MAX {
            break;
        }
        message.content = read(asker, message.offset, RETAINED_PREVIEW_BYTES).await;
        read_bytes += message
            .content
            .as_ref()
            .map_or(0, |(_, payload)| payload.length);
    }
}

/// The time and the payload at an offset; `None` if it is compacted away or cannot be read.
async fn read(asker: &Asker, offset: i64, value_bytes: usize) -> Option<(i64, Excerpt)> {
    let filter = Filter {
        count: 1,
        value_bytes,
        ..Filter::default()
    };
    let partition = (MQTT_RETAINED_TOPIC.to_owned(), 0);
    let found = records::step(asker, partition, Start::From(offset), filter, READ_BYTES).await;
    let row = found
        .ok()?
        .rows
        .into_iter()
        .find(|row| row.offset == offset)?;
    Some((row.time_ms, row.value?))
}

pub(super) async fn single(visit: &mut Visit) -> Result<String, Refusal> {
    let topic = visit.context.query.text("name").to_owned();
    if visit.context.is_open {
        return Err((StatusCode::FORBIDDEN, OPEN_LISTENER.to_owned()));
    }
    if !ReadableTopics::of(visit.caller.access()).contains(&topic) {
        return Err(visit.caller.deny(Operation::Read, format!("Mqtt:{topic}")));
    }
    let (time_ms, payload) = visit.gather(move |asker| find_one(asker, topic)).await??;
    Ok(page::single(&visit.context, time_ms, &payload))
}

async fn find_one(asker: Rc<Asker>, topic: String) -> Result<(i64, Excerpt), Refusal> {
    let absent = || not_found("retained message of", &topic);
    if !mqtt_wire::filter::is_topic_filter(&topic) {
        return Err(absent());
    }
    let question = RetainedTopics {
        filter: topic.clone(),
        after: String::new(),
    };
    let listed = ask_home(Rc::clone(&asker), question).await;
    let mut listed = listed.ok_or_else(silent_home)?.into_iter();
    let message = listed
        .find(|message| message.topic == topic)
        .ok_or_else(absent)?;
    let content = read(&asker, message.offset, VALUE_BYTES_MAX).await;
    content.or(message.content).ok_or_else(|| {
        let reason = "The message cannot be read just now. Reload the page.";
        (StatusCode::SERVICE_UNAVAILABLE, reason.to_owned())
    })
}

/// Whether the caller could also delete the message with an MQTT client.
pub(super) fn may_delete(caller: &Caller, topic: &str) -> bool {
    caller.access().allows_mqtt(Operation::Write, "", topic)
}

/// The guard has checked the right to alter the cluster.
pub(super) async fn delete(visit: &mut Visit, topic: &str) -> Result<(), Refusal> {
    if !may_delete(&visit.caller, topic) {
        return Err(visit.caller.deny(Operation::Write, format!("Mqtt:{topic}")));
    }
    let question = DeleteRetained {
        topic: topic.to_owned(),
        user: visit.caller.user().map(str::to_owned),
    };
    let unconfirmed = |cause: &str| {
        let reason =
            format!("The deletion is not confirmed: {cause}. See whether {topic} is still listed.");
        (StatusCode::SERVICE_UNAVAILABLE, reason)
    };
    match visit.gather(move |asker| ask_home(asker, question)).await {
        Ok(Some(Deletion::Deleted)) => Ok(()),
        Ok(Some(Deletion::Absent)) => Err(not_found("retained message of", topic)),
        Ok(Some(Deletion::StillRetained)) => {
            let reason = format!(
                "{topic} still has a retained message. A client has published a new one, or a \
                 transform on ingest does not pass empty messages."
            );
            Err((StatusCode::CONFLICT, reason))
        }
        Ok(Some(Deletion::Failed(error))) => Err(unconfirmed(&error)),
        Ok(None) | Err(_) => Err(unconfirmed(
            "the node that serves MQTT did not respond in time",
        )),
    }
}
