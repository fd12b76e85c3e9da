//! Redacted fields that are held back, and readings that are left behind.

use health::routes::{Cause, Problem};

use crate::gateway::assert_shard_adds;

#[test]
fn a_redaction_warns_under_the_name_of_its_transform() {
    let exposure = Cause::Exposure {
        transform: "private".to_owned(),
        remedy: "restore it".to_owned(),
    };
    let early = Cause::EarlyRecords {
        transform: "private".to_owned(),
        permission: "allow it".to_owned(),
    };
    let topic = "gate".to_owned();
    for (cause, expected) in [
        (
            Cause::Unreadable,
            "warning routes: on gw, held -> install the release*",
        ),
        (
            exposure,
            "warning transform private: on gw, held -> restore it",
        ),
        (
            early,
            "warning transform private: on gw, held -> *`sluice topic trim`; allow it",
        ),
        (
            Cause::Gap { topic },
            "warning routes: on gw, held -> *`sluice site accept 'gate'`",
        ),
    ] {
        let description = "held".to_owned();
        assert_shard_adds(
            |shard| shard.routes.push(Problem { description, cause }),
            &[expected],
        );
    }
}
