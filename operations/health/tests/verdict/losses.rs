//! Records that are lost, and records that readers without settings hold.

use health::ShardFacts;
use storage_policy::losses::{Cause, Certainty, RecipientKind, Row};
use storage_policy::readers::{Lag, Reader, ReaderKind, Summary};

use crate::gateway::{assert_shard_adds, some};

fn loss(reader_kind: RecipientKind, cause: Cause) -> Row {
    Row {
        topic: some("t"),
        topic_id: None,
        partition: Some(0),
        first_offset: Some(3),
        last_offset: Some(4),
        records: 2,
        certainty: Certainty::Lost,
        reader_kind,
        reader: "hq".to_owned(),
        cause,
        first_timestamp_ms: None,
        last_timestamp_ms: None,
        first_recorded_ms: 0,
        last_recorded_ms: 0,
        warning: true,
    }
}

#[test]
fn a_loss_says_who_lacks_the_records() {
    use RecipientKind::{All, Bridge, Mirror, MqttSession, Upload};
    for (kind, cause, text) in [
        (
            All,
            Cause::Recovery,
            "the broker lost 2 records* -> see `sluice losses`",
        ),
        (
            Mirror,
            Cause::DiskFull,
            "mirror hq lost 2 records that the centre* -> *the retention",
        ),
        (
            Bridge,
            Cause::Retention,
            "bridge hq lost*had not forwarded* -> *the retention",
        ),
        (
            Upload,
            Cause::ObjectLost,
            "tiered topics lost*neither tier* -> see `sluice losses`",
        ),
        (
            MqttSession,
            Cause::Retention,
            "*hq*lost 2 records* -> *a clean session",
        ),
        (
            Mirror,
            Cause::SchemaLost,
            "*decode wrongly or not at all* -> *the schema ids",
        ),
        (
            Mirror,
            Cause::Rejected,
            "*skipped 2 records* -> *`sluice mirror replay hq --topic t*",
        ),
    ] {
        let expected = format!("warning losses: on gw, {text}");
        assert_shard_adds(|shard| shard.losses.push(loss(kind, cause)), &[&expected]);
    }
}

#[test]
fn the_losses_of_a_reader_are_summed_while_they_are_recent() {
    let certain = loss(RecipientKind::Mirror, Cause::Recovery);
    for (records, warning, amount) in [
        (3, true, "lost up to 5 records"),
        (0, true, "may have lost records"),
        (3, false, "lost 2 records"),
    ] {
        let possible = Row {
            certainty: Certainty::Possible,
            records,
            warning,
            ..certain.clone()
        };
        let expected = format!("warning losses: on gw, mirror hq {amount} that* -> *");
        assert_shard_adds(
            |shard| shard.losses = vec![certain.clone(), possible],
            &[&expected],
        );
    }
}

#[test]
fn a_reader_without_settings_names_the_command_that_releases_its_records() {
    for (kind, remedy) in [
        (ReaderKind::Mirror, "`sluice mirror forget hq`"),
        (ReaderKind::Transform, "`sluice transform forget hq`"),
        (ReaderKind::Bridge, "`sluice mqtt forget hq`"),
        (ReaderKind::Upload, "remote.storage.enable off"),
    ] {
        let orphan = |shard: &mut ShardFacts| {
            shard.readers.readers.push(Summary {
                reader: Reader::new(kind, "hq"),
                lag: Lag::default(),
                partitions: 0,
                orphaned_topics: ["a", "b"].map(str::to_owned).into(),
                orphaned_records: 7,
            });
        };
        let detail = "*for topic a and 1 more, and holds 7 undelivered records";
        assert_shard_adds(
            orphan,
            &[&format!("warning readers: {detail} -> *{remedy}")],
        );
    }
    assert_shard_adds(
        |shard| shard.readers.unloaded.extend([ReaderKind::Mirror]),
        &["warning readers: *positions of mirrors failed to load -> *log has the cause"],
    );
}
