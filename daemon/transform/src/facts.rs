//! What the transforms of a shard contribute to the health checks.

use std::cell::LazyCell;
use std::rc::Rc;
use std::sync::Arc;

use health::forwarding::{Forwarding, MissingInput, Rejected, Rejecter};
use kafka_lite::catalog::{SCHEMAS_TOPIC, is_internal};
use node::dead_letter::TOPIC_SUFFIX;
use node::shard::Shard;
use transform::Place;

use super::led_partitions;
use super::running::Running;

pub(super) fn report(shard: &Shard, transforms: &[Rc<Running>], facts: &mut Forwarding) {
    let catalog = shard.catalog();
    let definitions = || transforms.iter().map(|one| one.definition());
    let may_be_input = |name: &String| {
        let is_output = definitions().any(|one| one.output_topics.contains(name));
        !(is_output || is_internal(name) || name == SCHEMAS_TOPIC || name.ends_with(TOPIC_SUFFIX))
    };
    let others = LazyCell::new(|| {
        let topics = catalog.topics_by_name().into_iter();
        Arc::<[String]>::from_iter(topics.map(|one| one.name.to_string()).filter(may_be_input))
    });
    for definition in definitions() {
        if shard.id() == 0 && catalog.topic(&definition.input_topic).is_none() {
            facts.missing_inputs.push(MissingInput {
                transform: definition.name.clone(),
                topic: definition.input_topic.clone(),
                others: Arc::clone(&others),
            });
        }
    }
    for definition in definitions().filter(|one| one.on != Place::Ingest) {
        facts
            .transforms_with_dead_letters
            .push(definition.name.clone());
        for partition in led_partitions(shard, &definition.dead_letter_topic()) {
            let name = definition.name.clone();
            let by = match definition.mirror.clone() {
                Some(mirror) => Rejecter::MirrorTransform {
                    name,
                    mirror,
                    input_topic: definition.input_topic.clone(),
                },
                None => Rejecter::Transform(name),
            };
            facts.rejected.push(Rejected {
                by,
                topic: definition.dead_letter_topic(),
                offsets: partition.first_offset()..partition.high_watermark(),
            });
        }
    }
}
