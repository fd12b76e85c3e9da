//! The transforms between topics as readers of their inputs.
//!
//! Checkpoints are stored by id. A declared transform that has left the configuration has no known
//! name, and goes by `id-` and that id.

use std::rc::Rc;

use daemon_node::readers::{self, PositionStore, StoreTask};
use daemon_node::shard::Shard;
use daemon_runtime::task;
use kafka_lite::catalog::TRANSFORMS_TOPIC;
use kafka_lite::primitive::Uuid;
use storage_policy::readers::{Position, Reader, ReaderKind, Selection, StoredPosition};
use storage_segments::log_key::LogKey;
use transform::Place;
use transform::state::{Checkpoint, StateKey};

use super::TransformService;
use super::limits::CALL_TIMEOUT;
use super::running::Running;

const NOT_LOADED: &str = "it is not loaded";

fn name_of(id: u64) -> String {
    format!("id-{id:016x}")
}

fn id_of(name: &str) -> Option<u64> {
    let id = u64::from_str_radix(name.strip_prefix("id-")?, 16).ok()?;
    (name_of(id) == name).then_some(id)
}

/// Gives a declared transform a position even if the settings of its input's leader lack it. An
/// empty checkpoint leaves a stored one as it is.
pub(super) fn register(shard: &Rc<Shard>, running: &Rc<Running>) {
    if running.awaits_claim.get() {
        return;
    }
    let (id, definition) = (running.deployment.id, running.definition());
    let is_due = shard.is_clustered()
        && shard.id() == 0
        && !shard.config().is_witness
        && running.deployment.is_declared
        && definition.on == Place::Topic;
    let input = shard
        .catalog()
        .topic(&definition.input_topic)
        .map(|one| one.topic_id);
    let is_new = running.registered_in.replace(input) != input;
    let Some(topic_id) = input.filter(|_| is_due && is_new) else {
        return;
    };
    let (shard, key) = (
        Rc::clone(shard),
        StateKey::Checkpoint {
            id,
            topic_id: Uuid(topic_id),
            partition: 0,
        },
    );
    let running = Rc::downgrade(running);
    let reader = move || {
        let running = running.upgrade()?;
        let is_current = !running.is_retired.get() && running.registered_in.get() == input;
        is_current.then(|| Reader::new(ReaderKind::Transform, running.name()))
    };
    task::spawn(async move {
        while let Some(reader) = reader() {
            if super::store::write(&shard, key, Checkpoint::default().encode().into())
                .await
                .is_ok()
            {
                return readers::announce(&shard, reader, topic_id).await;
            }
            task::sleep(CALL_TIMEOUT).await;
        }
    });
}

impl PositionStore for TransformService {
    fn kind(&self) -> ReaderKind {
        ReaderKind::Transform
    }

    fn state_topic(&self) -> &'static str {
        TRANSFORMS_TOPIC
    }

    fn selected(&self, _shard: &Shard, topic: &str) -> Vec<Selection> {
        let transforms = self.transforms.borrow();
        let definitions = transforms.values().map(|one| one.definition());
        definitions
            .filter(|one| one.on == Place::Topic && one.input_topic == topic)
            .map(|one| Selection {
                reader: Reader::new(ReaderKind::Transform, &one.name),
                when_full: None,
            })
            .collect()
    }

    fn load(&self, _shard: Rc<Shard>, keys: Vec<LogKey>) -> StoreTask<Vec<StoredPosition>> {
        let store = self.store.borrow().clone();
        Box::pin(async move {
            let all = store.ok_or(NOT_LOADED)?.checkpoints().await?.into_iter();
            let all = all.map(|stored| {
                let (topic_id, partition) = (stored.topic_id, stored.partition);
                let key = LogKey {
                    topic_id,
                    partition,
                };
                (key, name_of(stored.id), Position::at(stored.next_offset))
            });
            Ok(storage_policy::readers::positions_in(&keys, all))
        })
    }

    fn forget(&self, _shard: Rc<Shard>, name: String, topic_id: [u8; 16]) -> StoreTask<()> {
        let store = self.store.borrow().clone();
        Box::pin(async move {
            let id = id_of(&name).ok_or("the transform's id has an unknown format")?;
            store
                .ok_or(NOT_LOADED)?
                .delete_checkpoints(id, Uuid(topic_id))
                .await
        })
    }

    fn stored_name(&self, name: &str) -> String {
        let present = self
            .transforms
            .borrow()
            .get(name)
            .map(|one| one.deployment.id);
        name_of(
            present
                .or_else(|| id_of(name))
                .unwrap_or_else(|| self.registry.borrow().former_id(name)),
        )
    }

    fn reader(&self, stored_name: &str) -> Option<Reader> {
        let (id, transforms) = (id_of(stored_name)?, self.transforms.borrow());
        let present = transforms.values().find(|one| one.deployment.id == id);
        let orphan = self
            .registry
            .borrow()
            .holds_input(id)
            .then_some(stored_name);
        Some(Reader::new(
            ReaderKind::Transform,
            present.map(|one| one.name()).or(orphan)?,
        ))
    }
}
