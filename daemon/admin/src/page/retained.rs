//! The button that deletes a retained message.

use std::rc::Rc;

use axum::http::StatusCode;
use daemon_mqtt::{Deletion, delete_retained};
use daemon_node::shard::Shard;
use security::acl::Operation;
use serde::{Deserialize, Serialize};

use super::clients::ask_home;
use super::questions::Question;
use super::{Caller, Refusal, Visit, not_found};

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

/// Whether the caller could also delete the message with an MQTT client.
pub(super) fn may_delete(caller: &Caller, topic: &str) -> bool {
    caller.access().allows_mqtt(Operation::Write, "", topic)
}

/// The action of the button. The guard has checked the right to alter the cluster.
pub(super) async fn delete(visit: &mut Visit, topic: &str) -> Result<String, Refusal> {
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
        Ok(Some(Deletion::Deleted)) => Ok(format!("The retained message of {topic} is deleted.")),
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
