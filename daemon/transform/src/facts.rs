//! What the transforms of a shard contribute to the health checks.

use std::rc::Rc;

use daemon_node::shard::Shard;
use health::forwarding::{Forwarding, Rejected, Rejecter};
use transform::{Builtin, Place};

use super::led_partitions;
use super::running::Running;

pub(super) fn report(shard: &Shard, transforms: &[Rc<Running>], facts: &mut Forwarding) {
    let definitions = transforms.iter().map(|running| running.definition());
    for definition in definitions.filter(|one| one.on != Place::Ingest) {
        facts
            .transforms_with_dead_letters
            .push(definition.name.clone());
        // The loss list has its rejections, and knows which of them a replay has sent.
        if (definition.on, definition.builtin) == (Place::Mirror, Some(Builtin::Redact)) {
            continue;
        }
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
