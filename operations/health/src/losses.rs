//! The check of the stored list of losses, which every node has for the whole site.

use std::collections::BTreeMap;

use storage_policy::losses::{Cause, Certainty, RecipientKind, Row};

use crate::text::count;
use crate::{Facts, Finding};

/// Readers that get a warning each; `sluice losses` lists all.
const READERS_MAX: usize = 8;

/// One warning for each reader with a recent loss.
pub(crate) fn examine(facts: &Facts) -> Vec<Finding> {
    let shows_damage = facts.shards.iter().any(|one| !one.damage.recent.is_empty());
    let mut by_reader: BTreeMap<_, Vec<&Row>> = BTreeMap::new();
    for row in facts.shards.iter().flat_map(|one| &one.losses) {
        let is_damage = row.cause == Cause::Damage && row.reader_kind == RecipientKind::All;
        if row.warning && !(is_damage && shows_damage) {
            by_reader.entry(row.recipient()).or_default().push(row);
        }
    }
    let readers = by_reader.values().take(READERS_MAX);
    readers.filter_map(|rows| of_reader(rows)).collect()
}

fn of_reader(rows: &[&Row]) -> Option<Finding> {
    let last = rows.last()?;
    let records = rows
        .iter()
        .map(|one| one.records)
        .fold(0, u64::saturating_add);
    let amount = match rows.iter().all(|one| one.certainty == Certainty::Lost) {
        true => format!("lost {}", count(records, "record")),
        false if rows.iter().any(|one| one.records == 0) => "may have lost records".to_owned(),
        false => format!("lost up to {}", count(records, "record")),
    };
    let (reader, partition, cause) = (last.recipient(), last.partition_text(), last.cause.name());
    if rows.iter().all(|one| one.cause == Cause::SchemaLost) {
        let detail = format!(
            "{reader} has delivered records whose schema the centre's registry has lost, so they \
             decode wrongly or not at all; last in {partition} ({cause})"
        );
        let advice = "`sluice losses` has the topics, and the log the schema ids";
        return Some(Finding::warning("losses", detail).advise(advice));
    }
    if rows.iter().all(|row| row.cause == Cause::Rejected) {
        let detail = format!(
            "{reader} has skipped {} that a redaction cannot read as JSON; last in {partition} \
             ({cause})",
            count(records, "record")
        );
        return Some(Finding::warning("losses", detail).advise(rejection_advice(last)));
    }
    let loss = match last.reader_kind {
        RecipientKind::All
        | RecipientKind::Nobody
        | RecipientKind::MqttUser
        | RecipientKind::IncomingBridge => format!("the broker {amount}"),
        RecipientKind::Mirror => format!("{reader} {amount} that the centre does not have"),
        RecipientKind::Bridge => format!("{reader} {amount} that it had not forwarded"),
        RecipientKind::Upload => format!("tiered topics {amount}, now in neither tier"),
        RecipientKind::Transform
        | RecipientKind::Downlink
        | RecipientKind::MqttSession
        | RecipientKind::DeadLetters => format!("{reader} {amount}"),
    };
    let detail = format!("{loss}; last in {partition} ({cause})");
    let advice = match matches!(last.cause, Cause::DiskFull | Cause::Retention) {
        true if last.reader_kind == RecipientKind::MqttSession => {
            "see `sluice losses`; raise storage.bytes.max or the retention, or end an unused \
             session by connecting once with its client id and a clean session"
        }
        true => "see `sluice losses`; raise storage.bytes.max or the retention",
        false => "see `sluice losses`",
    };
    Some(Finding::warning("losses", detail).advise(advice))
}

fn rejection_advice(last: &Row) -> String {
    let remedy =
        "see `sluice losses`; if such values may leave, set the redaction's NOT_JSON to pass";
    let command = if last.reader_kind == RecipientKind::Mirror {
        "mirror"
    } else if last.reader_kind == RecipientKind::Bridge {
        "mqtt"
    } else {
        return remedy.to_owned();
    };
    format!(
        "{remedy}; `sluice {command} replay {} --topic {} --from TIME` then sends them, and \
         repeats the other records since TIME, which must be before the first of them, as in -2h",
        last.reader,
        last.topic.as_deref().unwrap_or("TOPIC")
    )
}

#[cfg(test)]
mod tests {
    use storage_policy::losses::{Cause, Ledger, Loss, LostFrom, Recipient, RecipientKind, Report};
    use storage_segments::log_key::LogKey;

    #[test]
    fn rejected_records_are_explained_by_their_redaction() {
        let key = LogKey {
            topic_id: [7; 16],
            partition: 0,
        };
        let topic = "mqtt".to_owned();
        let bridge = Recipient::new(RecipientKind::Bridge, "cloud");
        let mut ledger = Ledger::from_cursors(&[], 1);
        let loss = Loss::new(LostFrom { key, topic }, bridge, 3..5, Cause::Rejected);
        ledger.record(loss, 0, 0);
        let report = Report::new(&ledger, 0);
        let finding = super::of_reader(&Vec::from_iter(&report.losses)).unwrap();
        let expected = "bridge cloud has skipped 2 records that a redaction cannot read as JSON";
        assert!(finding.detail.starts_with(expected), "{}", finding.detail);
        let advice = super::rejection_advice(&report.losses[0]);
        assert!(advice.contains("`sluice mqtt replay cloud --topic mqtt --from TIME`"));
    }
}
