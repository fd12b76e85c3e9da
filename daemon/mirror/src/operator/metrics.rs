//! The numbers of mirrors in `/metrics`.

use daemon_runtime::metrics::{Collector, Family, Kind};
use mirror::{LaneStatus, MirrorStatus};
use mirror_downlink::{DownlinkStatus, InletStatus};
use mirror_policy::warnings::Limit;
use storage_policy::readers::Report;

use crate::downlink::Downlinks;
use crate::forward::Forwarders;
use crate::forward::MirrorReport;

/// Shows the mirrors of a shard.
pub(crate) fn collect_all(
    forwarders: &Forwarders,
    downlinks: &Downlinks,
    lags: &Report,
    collector: &mut Collector,
) {
    for report in forwarders.reports(lags) {
        collect(collector, &report);
    }
    for status in downlinks.status() {
        collect_downlink(collector, &status);
    }
}

fn collect(collector: &mut Collector, report: &MirrorReport) {
    let status = &report.status;
    let name = [("mirror", status.name.as_str())];
    let counters = &status.counters;
    for (family, value) in [
        (&RECORDS, counters.records),
        (&BATCHES, counters.batches),
        (&BATCH_BYTES, counters.batch_bytes),
        (&SENT, counters.sent_bytes),
        (&RECEIVED, counters.received_bytes),
        (&CONNECTS, counters.connects),
        (&RETRIES, counters.retries),
        (&TAIL_CHECKS, counters.tail_checks),
        (&CONFLICTS, counters.conflicts),
        (&LOOPS, counters.loops),
        (&RESETS, counters.watchdog_resets),
        (&KEPT, report.kept_bytes),
        (&MONTH, status.month_bytes),
        (&MISSING, status.missing_records),
        (&GAPS, sum(status, |lane| lane.gaps)),
        (&DEAD_LETTERS, sum(status, |lane| lane.dead_letters)),
        (&RETRIED, report.retried_letters),
        (&HANDOVERS, report.handovers),
        (&REPLAY, sum(status, replay_records_left)),
        (&DUPLICATES, sum(status, |lane| lane.possible_duplicates)),
        (&LAG, report.lag.records),
        (&LAG_BYTES, report.lag.bytes),
        (&LAG_SECONDS, report.lag.age_seconds),
        (&HELD_BACK, report.held_back.records),
        (&OPEN_SECONDS, report.held_back.age_seconds()),
        (&LAST_SUCCESS, last_success_seconds(status)),
    ] {
        collector.number(family, &name, value);
    }
    let state = [
        ("mirror", status.name.as_str()),
        ("state", status.link.name()),
    ];
    collector.number(&STATE, &state, 1);
    for limit in Limit::ALL {
        let count = status.limits_reached.get(&limit).copied().unwrap_or(0);
        collector.number(&LIMITS, &[name[0], ("limit", limit.name())], count);
    }
}

fn collect_downlink(collector: &mut Collector, status: &DownlinkStatus) {
    let name = [("mirror", status.name.as_str())];
    let counters = &status.counters;
    let lanes = || status.lanes.iter();
    let last_ms = lanes().filter_map(|lane| lane.last_success_ms).max();
    let last = u64::try_from(last_ms.unwrap_or(0)).unwrap_or(0);
    for (family, value) in [
        (&DOWN_RECORDS, counters.records),
        (&DOWN_LOOPS, counters.loops),
        (&DOWN_ABORTED, counters.aborted_records),
        (&DOWN_RETRIES, counters.retries),
        (&DOWN_SENT, counters.sent_bytes),
        (&DOWN_RECEIVED, counters.received_bytes),
        (&DOWN_CONNECTS, counters.connects),
        (
            &DOWN_MISSING,
            lanes().map(|lane| lane.missing_records).sum(),
        ),
        (&DOWN_GAPS, lanes().map(|lane| lane.gaps).sum()),
        (
            &DOWN_DEAD_LETTERS,
            lanes().map(|lane| lane.dead_letters).sum(),
        ),
        (
            &DOWN_RECREATIONS,
            lanes().map(|lane| lane.recreations).sum(),
        ),
        (&DOWN_LAG, lanes().map(InletStatus::lag_records).sum()),
        (&DOWN_LAST_SUCCESS, last.div_euclid(1000)),
    ] {
        collector.number(family, &name, value);
    }
    let state = [name[0], ("state", status.link.name())];
    collector.number(&DOWN_STATE, &state, 1);
}

fn sum(status: &MirrorStatus, of: impl Fn(&LaneStatus) -> u64) -> u64 {
    status.lanes.iter().map(of).sum()
}

fn replay_records_left(lane: &LaneStatus) -> u64 {
    let left = lane
        .replay
        .map_or(0, |one| one.end_offset - one.next_offset);
    u64::try_from(left).unwrap_or(0)
}

/// When the centre last acknowledged something, in seconds since 1970; 0 for never.
pub(crate) fn last_success_seconds(status: &MirrorStatus) -> u64 {
    let last = status
        .lanes
        .iter()
        .filter_map(|lane| lane.last_success_ms)
        .max();
    u64::try_from(last.unwrap_or(0))
        .unwrap_or(0)
        .div_euclid(1000)
}

macro_rules! families {
    ($($name:ident $kind:ident $text:literal $help:literal;)*) => {
        $(static $name: Family = Family { name: $text, help: $help, kind: Kind::$kind };)*
    };
}

families! {
    RECORDS Counter "sluice_mirror_records_total" "Records that the centre acknowledged.";
    BATCHES Counter "sluice_mirror_batches_total" "Batches that the centre acknowledged.";
    BATCH_BYTES Counter "sluice_mirror_batch_bytes_total" "Bytes of acknowledged batches on the link.";
    SENT Counter "sluice_mirror_sent_bytes_total" "Bytes sent to the centre.";
    RECEIVED Counter "sluice_mirror_received_bytes_total" "Bytes received from the centre.";
    CONNECTS Counter "sluice_mirror_connects_total" "Connections that were opened to the centre.";
    RETRIES Counter "sluice_mirror_retries_total" "Batches that had to be sent again.";
    TAIL_CHECKS Counter "sluice_mirror_tail_checks_total" "Checks of what the centre has received, made before a resend.";
    CONFLICTS Counter "sluice_mirror_conflicts_total" "Times that the centre had records from another copy of this data directory.";
    LOOPS Counter "sluice_mirror_loops_total" "Records skipped to prevent a loop.";
    RESETS Counter "sluice_mirror_watchdog_resets_total" "Reconnects after a timeout without any acknowledgement.";
    LIMITS Counter "sluice_mirror_limit_reached_total" "Times that a limit delayed records or left a partition out.";
    KEPT Gauge "sluice_mirror_kept_bytes" "Bytes of batches kept until the centre acknowledges them.";
    MONTH Gauge "sluice_mirror_month_bytes" "Bytes sent to the centre and received from it in this month.";
    MISSING Counter "sluice_mirror_missing_records_total" "Records deleted before they were mirrored, or lost by the centre after acknowledgement.";
    GAPS Counter "sluice_mirror_gaps_total" "Gaps announced to the centre.";
    DEAD_LETTERS Counter "sluice_mirror_dead_letters_total" "Records written to a dead-letter topic because they could not be delivered.";
    RETRIED Counter "sluice_mirror_dead_letters_retried_total" "Dead letters that were queued to be sent again.";
    HANDOVERS Counter "sluice_mirror_handovers_total" "Leaderships that this node handed over because it had no uplink.";
    REPLAY Gauge "sluice_mirror_replay_remaining_records" "Records that a replay has yet to send again.";
    DUPLICATES Counter "sluice_mirror_possible_duplicate_batches_total" "Batches that may be duplicated at the centre.";
    LAG Gauge "sluice_mirror_lag_records" "Records that the centre does not have yet.";
    LAG_BYTES Gauge "sluice_mirror_lag_bytes" "Stored bytes of records that the centre does not have yet.";
    LAG_SECONDS Gauge "sluice_mirror_oldest_unmirrored_age_seconds" "Age of the oldest record that the centre does not have.";
    HELD_BACK Gauge "sluice_mirror_held_back_records" "Records that wait for an open transaction. They are not part of the lag.";
    OPEN_SECONDS Gauge "sluice_mirror_open_transaction_age_seconds" "Age of the oldest open transaction in a mirrored partition.";
    LAST_SUCCESS Gauge "sluice_mirror_last_success_time_seconds" "Unix time of the last acknowledgement.";
    DOWN_RECORDS Counter "sluice_mirror_downlink_records_total" "Records of the centre that were appended here.";
    DOWN_LOOPS Counter "sluice_mirror_downlink_loops_total" "Records skipped because this gateway had sent them.";
    DOWN_ABORTED Counter "sluice_mirror_downlink_aborted_records_total" "Records skipped because their transaction was aborted.";
    DOWN_RETRIES Counter "sluice_mirror_downlink_retries_total" "Fetches and appends of the downlink that failed and were tried again.";
    DOWN_SENT Counter "sluice_mirror_downlink_sent_bytes_total" "Bytes that the downlink sent to the centre.";
    DOWN_RECEIVED Counter "sluice_mirror_downlink_received_bytes_total" "Bytes that the downlink received from the centre.";
    DOWN_CONNECTS Counter "sluice_mirror_downlink_connects_total" "Connections that the downlink opened to the centre.";
    DOWN_MISSING Counter "sluice_mirror_downlink_missing_records_total" "Records that the centre deleted before they were fetched.";
    DOWN_GAPS Counter "sluice_mirror_downlink_gaps_total" "Gaps found in partitions of the centre.";
    DOWN_DEAD_LETTERS Counter "sluice_mirror_downlink_dead_letters_total" "Records that a local topic rejected permanently.";
    DOWN_RECREATIONS Counter "sluice_mirror_downlink_recreations_total" "Times that a partition of the centre was recreated.";
    DOWN_LAG Gauge "sluice_mirror_downlink_lag_records" "Records not yet copied, as of the last fetch response.";
    DOWN_LAST_SUCCESS Gauge "sluice_mirror_downlink_last_success_time_seconds" "Unix time of the last successful fetch.";
    DOWN_STATE Gauge "sluice_mirror_downlink_link_state" "1 for the state that the link of the downlink is in.";
    STATE Gauge "sluice_mirror_link_state" "1 for the state that the link is in.";
}
