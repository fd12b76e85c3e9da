//! The tables of `sluice mirror status`.

use std::collections::BTreeMap;

use admin_api::mirror_status::{Lane, Mirror, Mirrors, ReplayProgress};
use kafka_lite::order::StableSort;
use serde_json::json;
use web::natural_order;

use super::client::CommandError;
use super::output::{Format, Output, Report, Table};

/// The cells of a row.
macro_rules! row {
    ($($cell:expr),+ $(,)?) => { vec![$(json!($cell)),+] };
}

const MIRROR_HEADINGS: &[&str] = &[
    "NAME",
    "LINK",
    "LAG-RECORDS",
    "LAG-BYTES",
    "LAG-SECONDS",
    "RECORDS",
    "SENT-BYTES",
    "MONTH-BYTES",
    "RETRIES",
    "MISSING-RECORDS",
    "GAPS",
    "DEAD-LETTERS",
    "POSSIBLE-DUPLICATES",
    "CONFLICTS",
    "LINK-FAULT",
];

/// These are zero or missing while all is well, and the text then leaves them out.
const OPTIONAL_HEADINGS: &[&str] = &[
    "LAG-BYTES",
    "LAG-SECONDS",
    "RETRIES",
    "MISSING-RECORDS",
    "GAPS",
    "DEAD-LETTERS",
    "POSSIBLE-DUPLICATES",
    "CONFLICTS",
    "RECREATIONS",
    "LINK-FAULT",
];

/// Only a cluster has the last column.
const PARTITION_HEADINGS: &[&str] = &[
    "MIRROR",
    "TOPIC",
    "PARTITION",
    "TARGET",
    "TARGET-PARTITION",
    "CURSOR",
    "HIGH-WATERMARK",
    "LAG-RECORDS",
    "FAULT",
    "NODE",
];

const DOWNLINK_HEADINGS: &[&str] = &[
    "NAME",
    "LINK",
    "LAG-RECORDS",
    "RECORDS",
    "RETRIES",
    "GAPS",
    "DEAD-LETTERS",
    "RECREATIONS",
    "LINK-FAULT",
];

const DOWNLINK_PARTITION_HEADINGS: &[&str] = &[
    "MIRROR",
    "TOPIC",
    "PARTITION",
    "LOCAL-TOPIC",
    "NEXT-OFFSET",
    "CENTRE-END",
    "LAG-RECORDS",
    "FAULT",
];

/// Prints the mirrors and their partitions, and each further table that has rows.
///
/// # Errors
/// Standard output cannot be written.
pub fn show(status: &Mirrors, output: Format) -> Result<(), CommandError> {
    let (mut report, mirrors) = (Report::default(), status.mirrors.as_slice());
    if let Some(nodes) = status
        .nodes_missing
        .clone()
        .filter(|nodes| !nodes.is_empty())
    {
        report = report.field("NODES-MISSING", nodes);
    }
    report = report
        .table("MIRRORS", totals(mirrors).fitted(1))
        .table("PARTITIONS", partitions(status).fitted(3));
    for (title, table) in [
        ("LEFT-OUT", left_out(mirrors)),
        ("OPEN-TRANSACTIONS", transactions(mirrors).fitted(3)),
        ("REPLAYS", replays(mirrors).fitted(3)),
        ("LOST-AT-CENTRE", lost_at_centre(mirrors)),
    ] {
        if !table.is_empty() {
            report = report.table(title, table);
        }
    }
    let (downlinks, downlink_partitions) = downlinks(mirrors);
    if !downlinks.is_empty() {
        report = report
            .table("DOWNLINKS", downlinks.fitted(1))
            .table("DOWNLINK-PARTITIONS", downlink_partitions.fitted(3));
    }
    Ok(Output::new(output).report(&report)?)
}

/// Every lane, with the name of its mirror.
fn lanes(mirrors: &[Mirror]) -> impl Iterator<Item = (&str, &Lane)> {
    let lanes = mirrors
        .iter()
        .map(|mirror| (mirror.name.as_str(), &mirror.lanes));
    lanes.flat_map(|(name, lanes)| lanes.iter().map(move |lane| (name, lane)))
}

fn totals(mirrors: &[Mirror]) -> Table {
    let mut table = Table::new(MIRROR_HEADINGS).hiding_zeros(OPTIONAL_HEADINGS);
    for Mirror { name, totals, .. } in mirrors {
        table.push(row![
            name,
            totals.link,
            totals.lag_records,
            totals.lag_bytes,
            totals.oldest_unmirrored_age_seconds,
            totals.records,
            totals.sent_bytes,
            totals.month_bytes,
            totals.retries,
            totals.missing_records,
            totals.gaps,
            totals.dead_letters,
            totals.possible_duplicate_batches,
            totals.conflicts,
            totals.link_fault,
        ]);
    }
    table
}

fn partitions(status: &Mirrors) -> Table {
    let columns = PARTITION_HEADINGS.len() - usize::from(status.nodes_missing.is_none());
    let mut table = Table::new(PARTITION_HEADINGS.split_at(columns).0).hiding_zeros(&["FAULT"]);
    let mut sorted = Vec::from_iter(lanes(&status.mirrors));
    sorted.stable_sort_by(|(left_mirror, left), (right_mirror, right)| {
        left_mirror
            .cmp(right_mirror)
            .then_with(|| natural_order::compare(&left.topic, &right.topic))
            .then(left.partition.cmp(&right.partition))
    });
    for (mirror, lane) in sorted {
        let mut row = row![
            mirror,
            lane.topic,
            lane.partition,
            lane.target_topic,
            lane.target_partition,
            lane.cursor,
            lane.high_watermark,
            lane.lag_records,
            lane.fault,
            lane.node,
        ];
        row.truncate(columns);
        table.push(row);
    }
    table
}

fn left_out(mirrors: &[Mirror]) -> Table {
    let mut table = Table::new(&["MIRROR", "TOPIC", "REASON"]);
    for mirror in mirrors {
        for topic in &mirror.left_out {
            table.push(row![mirror.name, topic.topic, topic.reason]);
        }
    }
    table
}

fn transactions(mirrors: &[Mirror]) -> Table {
    let mut table = Table::new(&[
        "MIRROR",
        "TOPIC",
        "PARTITION",
        "FIRST-OFFSET",
        "PRODUCER-ID",
        "AGE-SECONDS",
    ]);
    for mirror in mirrors {
        for open in &mirror.open_transactions {
            table.push(row![
                mirror.name,
                open.topic,
                open.partition,
                open.first_offset,
                open.producer_id,
                open.age_seconds
            ]);
        }
    }
    table
}

/// Of several lanes of a partition, the slowest counts.
fn replays(mirrors: &[Mirror]) -> Table {
    let mut slowest: BTreeMap<(&str, &str, i32), ReplayProgress> = BTreeMap::new();
    for (mirror, lane) in lanes(mirrors) {
        if let Some(replay) = lane.replay {
            let known = slowest
                .entry((mirror, lane.topic.as_str(), lane.partition))
                .or_insert(replay);
            if replay.remaining() > known.remaining() {
                *known = replay;
            }
        }
    }
    let mut table = Table::new(&[
        "MIRROR",
        "TOPIC",
        "PARTITION",
        "FIRST-OFFSET",
        "END-OFFSET",
        "SENT",
        "REMAINING",
    ]);
    for ((mirror, topic, partition), replay) in slowest {
        table.push(row![
            mirror,
            topic,
            partition,
            replay.first_offset,
            replay.end_offset,
            replay.sent(),
            replay.remaining()
        ]);
    }
    table
}

fn lost_at_centre(mirrors: &[Mirror]) -> Table {
    let mut table = Table::new(&[
        "TOPIC",
        "PARTITION",
        "FIRST-OFFSET",
        "END-OFFSET",
        "COMMAND",
    ]);
    for (_, lane) in lanes(mirrors) {
        if let Some(lost) = &lane.centre_lost {
            table.push(row![
                lane.topic,
                lane.partition,
                lost.first_offset,
                lost.end_offset,
                lost.command
            ]);
        }
    }
    table
}

/// The downlinks, and their partitions.
fn downlinks(mirrors: &[Mirror]) -> (Table, Table) {
    let mut totals = Table::new(DOWNLINK_HEADINGS).hiding_zeros(OPTIONAL_HEADINGS);
    let mut partitions = Table::new(DOWNLINK_PARTITION_HEADINGS).hiding_zeros(&["FAULT"]);
    for mirror in mirrors {
        let Some(downlink) = &mirror.downlink else {
            continue;
        };
        totals.push(row![
            mirror.name,
            downlink.link,
            downlink.lag_records,
            downlink.records,
            downlink.retries,
            downlink.gaps,
            downlink.dead_letters,
            downlink.recreations,
            downlink.link_fault,
        ]);
        for lane in &downlink.lanes {
            partitions.push(row![
                mirror.name,
                lane.topic,
                lane.partition,
                lane.local_topic,
                lane.next_offset,
                lane.centre_end,
                lane.lag_records,
                lane.fault,
            ]);
        }
    }
    (totals, partitions)
}
