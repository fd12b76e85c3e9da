//! The transforms of a shard as flows.

use health::flows::{Cause, Flow, Kind, Tally};
use node::shard::Shard;
use transform::{Definition, Place, Presence, Processor};

use super::running::Running;
use super::{PAUSED, status};

pub(super) fn describe(shard: &Shard, running: &Running) -> Flow {
    let definition = running.definition();
    let name = &definition.name;
    let source = &definition.input_topic;
    let mut flow = Flow::new(Kind::Transform, name, source, &route(definition));
    flow.targets.clone_from(&definition.output_topics);
    flow.is_redaction = definition.on != Place::Topic && definition.removes_members();
    let status = status::of_transform(shard, running);
    flow.waiting = (definition.on == Place::Topic).then_some(status.lag_records);
    flow.delay = match shard.catalog().entry(PAUSED, name) {
        Some(_) => Some("it is paused".to_owned()),
        None => status.fault,
    };
    flow.add_missed(Cause::Lost, running.skipped_records(shard));
    running.with_processor(|processor| add_counts(&mut flow, processor));
    flow
}

fn route(definition: &Definition) -> String {
    let input = &definition.input_topic;
    match (&definition.mirror, definition.on == Place::Ingest) {
        (Some(mirror), _) => format!("{input} on mirror {mirror}"),
        (None, true) => format!("{input} on ingest"),
        (None, false) => format!("{input} -> {}", definition.output_topics.join(", ")),
    }
}

fn add_counts(flow: &mut Flow, processor: &mut Processor) {
    flow.passed = processor.counters().written_records;
    flow.add_missed(Cause::Rejected, processor.counters().rejected_records);
    for (path, presence) in processor.member_presence() {
        flow.add_tally(Cause::Member, &path, tally(presence));
    }
    if let Some(presence) = processor.number_presence() {
        flow.add_tally(Cause::Number, "", tally(presence));
    }
}

const fn tally(presence: Presence) -> Tally {
    Tally {
        hits: presence.present_count,
        misses: presence.absent_count,
        run: presence.absent_run,
        longest_gap: presence.longest_gap,
    }
}
