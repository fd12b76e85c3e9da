//! Refuses a batch that would publish to an MQTT topic that its producer is denied.
//!
//! Only the batches of users that ACLs apply to, in topics that subscribers read, are opened.

use std::rc::Rc;

use daemon_access::Session;
use daemon_node::append::Location;
use daemon_node::shard::Shard;
use daemon_node_base::append::AppendFault;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::{BatchView, DecompressLimits, ProduceFault};
use security::access::Access;
use security::acl::Operation;

/// Errors: the denial, or why the records cannot be checked.
pub(super) fn check(
    shard: &Rc<Shard>,
    session: &Session,
    location: Location,
    batch: &[u8],
) -> Result<(), AppendFault> {
    if !session.is_restricted() {
        return Ok(());
    }
    let catalog = shard.catalog();
    let topic = catalog.topic_by_id(&location.topic_id.0);
    let topic = topic.and_then(|topic| daemon_node::ingest::subscribed_topic(shard, &topic.name));
    // The partition refuses what is not a batch.
    let (Some(topic), Ok(batch)) = (topic, BatchView::new(batch)) else {
        return Ok(());
    };
    let access = session.access(shard);
    if matches!(access, Access::Everything) {
        return Ok(());
    }
    let limits = DecompressLimits {
        output_bytes_max: shard.budgets().plan.decompressed_bytes_max(),
    };
    let (code, message) = match topic.first_denied(&access, &batch, &limits) {
        Ok(None) => return Ok(()),
        Ok(Some(denied)) => {
            let resource = format_args!("Mqtt:{denied}");
            session.report_denial(shard, "Produce", Operation::Write, resource);
            let message = format!("not authorized to publish to the MQTT topic {denied:?}");
            (ErrorCode::TopicAuthorizationFailed, message)
        }
        Err(error) => {
            let fault = ProduceFault::Records(error);
            (fault.error_code(), fault.to_string())
        }
    };
    Err(AppendFault {
        message: Some(message),
        ..AppendFault::code(code)
    })
}
