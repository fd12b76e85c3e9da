//! The transforms of a shard as flows.

use std::time::Duration;

use daemon_node::shard::Shard;
use health::flows::{Cause, Flow, Kind, Tally};
use storage_segments::disk::Clock as _;
use transform::{Builtin, Definition, Expected, Place, Processor};

use super::limits::STORED_STATE_VERSION;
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
    running.with_processor(|processor| add_counts(&mut flow, processor, shard.clock().now()));
    // Release 0.8.0 could not decode the report.
    if shard.all_members_support(STORED_STATE_VERSION) {
        let counters = running.with_processor(|processor| *processor.counters());
        let counters = counters.unwrap_or_default();
        let overflow = match definition.builtin == Some(Builtin::Summary) {
            true => Cause::EarlyClose,
            false => Cause::ForgottenAlarm,
        };
        flow.add_missed(overflow, counters.overflows);
        flow.add_missed(Cause::Retried, counters.retried_records);
    }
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

fn add_counts(flow: &mut Flow, processor: &mut Processor, now: Duration) {
    flow.passed = processor.counters().written_records;
    flow.add_missed(Cause::Rejected, processor.counters().rejected_records);
    for (expected, path, summary) in processor.summarize_fields(now) {
        let cause = match expected {
            Expected::Member => Cause::Member,
            Expected::DefaultMember => Cause::OptionalField,
            Expected::Number => Cause::Number,
        };
        let tally = Tally {
            hits: summary.hit_count,
            misses: summary.miss_count,
            lost_source: summary.lost_source,
            lost_misses: summary.lost_miss_count,
            corrected_misses: 0,
        };
        flow.add_tally(cause, &path, tally);
    }
}
