//! Readers whose settings are gone, and positions that cannot be loaded.

use storage_policy::readers::{ReaderKind, Report, Summary};

use crate::text::count;
use crate::{Facts, Finding};

pub(crate) fn examine(facts: &Facts) -> Vec<Finding> {
    let mut report = Report::default();
    for shard in &facts.shards {
        report.merge(shard.readers.clone());
    }
    let unloaded = report.unloaded.iter().map(|kind| {
        let kind = kind.name();
        let detail = format!("retention is suspended: the positions of {kind}s failed to load");
        Finding::warning("readers", detail).advise("the broker's log has the cause")
    });
    unloaded
        .chain(report.readers.iter().filter_map(orphan))
        .collect()
}

fn orphan(summary: &Summary) -> Option<Finding> {
    let (reader, first) = (&summary.reader, summary.orphaned_topics.first()?);
    let topics = match summary.orphaned_topics.len() - 1 {
        0 => format!("topic {first}"),
        others => format!("topic {first} and {others} more"),
    };
    let records = count(summary.orphaned_records, "undelivered record");
    let detail = format!("{reader} is no longer configured for {topics}, and holds {records}");
    let forget = |command| {
        format!(
            "give the records up with `sluice {command} forget {}`",
            reader.name
        )
    };
    let remedy = match reader.kind {
        ReaderKind::Mirror | ReaderKind::Transform => forget(reader.kind.name()),
        ReaderKind::Bridge => forget("mqtt"),
        ReaderKind::Upload => "turn the topic's remote.storage.enable off".to_owned(),
    };
    Some(Finding::warning("readers", detail).advise(format!("restore its settings, or {remedy}")))
}
