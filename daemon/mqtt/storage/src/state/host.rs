//! A shard as the host of [`mqtt::ordering`].

use std::cell::RefCell;
use std::rc::Rc;

use daemon_node::shard::Shard;
use kafka_lite::error_code::ErrorCode;
use mqtt::ordering::home::Role;
use mqtt::ordering::{Host, Searched};
use mqtt::session::Intent;
use mqtt::store::{Change, SessionStore};
use mqtt_mapping::partition::PartitionName;
use mqtt_mapping::record::{DELIVERY, StoredMessage};
use storage_journal::flush::Urgency;

use crate::base::limits::MQTT_RETURN_SAVE_DELAY;
use crate::base::partitions::{PartitionRef, locate};
use crate::base::role;
use crate::log::fetch::{Unreadable, scan};
use crate::log::{leader_reads, offsets};
use crate::state::{StoredState, retained, sessions};

/// Carries out the steps whose order the core decides, and commits with this urgency.
pub struct ShardHost(pub Rc<Shard>, pub Urgency);

impl ShardHost {
    /// A host whose commits are prompt.
    pub fn new(shard: &Rc<Shard>) -> Self {
        Self(Rc::clone(shard), Urgency::Prompt)
    }

    fn locate(&self, name: PartitionName) -> Option<PartitionRef> {
        locate(
            &self.0,
            self.0.catalog().topic_by_id(&name.topic_id)?,
            name.partition,
        )
    }
}

impl Host for ShardHost {
    type Found = (PartitionRef, i64, Option<StoredMessage>);

    fn role(&self) -> Role {
        role::current(&self.0)
    }

    fn new_delivery(&self) -> [u8; 16] {
        uuid::Uuid::new_v4().into_bytes()
    }

    fn has_partition(&self, name: PartitionName) -> bool {
        self.locate(name).is_some()
    }

    async fn end_offset(&self, name: PartitionName) -> Option<i64> {
        offsets::recent_offset(&self.0, self.locate(name)?).await
    }

    async fn fence(&self, name: PartitionName, term: u32) -> Option<i64> {
        leader_reads::fence(&self.0, self.locate(name)?, term)
            .await
            .ok()
    }

    async fn search(&self, intent: &Intent) -> Result<Searched<Self::Found>, ErrorCode> {
        let place = self
            .locate(intent.name)
            .ok_or(ErrorCode::UnknownTopicOrPartition)?;
        let mut found = None;
        let scanned = scan(&self.0, place, intent.offset, |record| {
            let mut headers = record.headers;
            if headers.any(|one| one.key == DELIVERY && one.value == Some(&intent.delivery[..])) {
                found = Some((place, record.offset, StoredMessage::read(record)));
            }
            found.is_some()
        });
        let end = scanned
            .await
            .map_err(|Unreadable| ErrorCode::KafkaStorageError)?;
        Ok(found.map_or(Searched::NotBelow(end), Searched::Found))
    }

    async fn restore_retained(
        &self,
        (place, offset, stored): Self::Found,
    ) -> Result<(), ErrorCode> {
        match stored.filter(|stored| stored.message.retain) {
            Some(stored) => retained::restore(&self.0, place, (offset, stored)).await,
            None => Ok(()),
        }
    }

    async fn confirm(&self) -> bool {
        sessions::confirm(&self.0).await
    }

    fn sessions(&self) -> &RefCell<SessionStore> {
        &StoredState::of(&self.0).sessions.store
    }

    fn commit(&self, change: Change) -> impl Future<Output = Result<(), ErrorCode>> {
        sessions::commit_unless_stalled(&self.0, change, self.1)
    }

    fn commit_in_background(&self, change: Change) {
        let urgency = Urgency::within(MQTT_RETURN_SAVE_DELAY);
        sessions::commit_in_background(&self.0, change, urgency);
    }
}
