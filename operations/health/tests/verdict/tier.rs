//! Tiered storage.

use health::tier::{PartitionError, Problems};

use crate::gateway::{assert_adds, some};

const UNREADABLE: &str = "warning tier: *cannot be read in t-3: gone -> put the objects back*";
const DOWNLOAD: &str = "warning tier: *evicted records wait in t-3: slow -> check the store*";

fn error(error: &str) -> Option<PartitionError> {
    Some(PartitionError {
        topic: "t".to_owned(),
        partition: 3,
        error: error.to_owned(),
    })
}

/// Every problem that a usable bucket can have.
fn all_problems() -> Problems {
    Problems {
        fenced: None,
        bucket_error: None,
        state_error: some("too large"),
        purge_error: some("locked"),
        late: Some(("t-3".to_owned(), 90)),
        upload_error: error("refused"),
        download_error: error("slow"),
        verification_error: error("denied"),
        deletion_error: error("retained"),
        unreadable: error("gone"),
    }
}

#[test]
fn each_problem_of_a_usable_bucket_warns() {
    assert_adds(
        |facts| facts.tier = Ok(all_problems()),
        &[
            UNREADABLE,
            "warning tier: on gw, uploads fail for t-3: refused -> see `sluice tier status`*",
            DOWNLOAD,
            "warning tier: on gw, uploads of t-3 are late by 90 s -> *tier.upload.interval",
            "warning tier: *deleted topics remain: locked -> *may delete objects",
            "warning tier: *are not evicted, in t-3: denied -> *may read objects",
            "warning tier: *cannot be deleted in t-3: retained -> *may delete objects",
        ],
    );
    let unsaved = Problems {
        state_error: some("too large"),
        ..Problems::default()
    };
    let expected = "warning tier: *are not backed up: too large -> see `sluice tier status`*";
    assert_adds(|facts| facts.tier = Ok(unsaved), &[expected]);
}

#[test]
fn a_stopped_tier_hides_its_effects() {
    let fenced = "warning tier: *has stopped uploading*; taken -> *`sluice tier claim`*";
    let unusable = "warning tier: *wait, because it is down -> check the store, the network*";
    for (fenced, bucket_error, expected) in [
        (some("taken"), None, vec![UNREADABLE, fenced, DOWNLOAD]),
        (None, some("it is down"), vec![UNREADABLE, unusable]),
        (some("taken"), some("it is down"), vec![UNREADABLE, fenced]),
    ] {
        let problems = Problems {
            fenced,
            bucket_error,
            ..all_problems()
        };
        assert_adds(|facts| facts.tier = Ok(problems), &expected);
    }
}
