//! The check that the site has not refused its newest ordered settings.

use crate::{Finding, ShardFacts};

/// The name of the check.
pub const CHECK: &str = "ordered settings";

/// The warning for a refusal with this reason. The centre shows the same for any release.
pub fn finding(reason: &str) -> Finding {
    let detail = format!("the newest order was refused: {reason}");
    Finding::warning(CHECK, detail).advise(
        "none of it is in force; correct the cause, and send the site its file again with `sluice \
         fleet apply`",
    )
}

/// For a reader who may not see the settings, which the reason can quote.
pub fn hide_reason(shards: &mut [ShardFacts]) {
    for reason in shards.iter_mut().flat_map(|shard| &mut shard.order_refusal) {
        *reason = "only a user who may see the settings sees why".to_owned();
    }
}

pub(crate) fn examine(shards: &[ShardFacts]) -> Option<Finding> {
    let mut reasons = shards.iter().map(|shard| shard.order_refusal.as_deref());
    reasons.find_map(|reason| reason.map(finding))
}

#[cfg(test)]
mod tests {
    use crate::{ShardFacts, Status};

    #[test]
    fn a_refusal_is_one_warning_with_its_reason() {
        let mut shards = [ShardFacts::default(), ShardFacts::default()];
        assert_eq!(super::examine(&shards), None);
        shards[0].order_refusal = Some("no such file\nm.wasm".to_owned());
        let finding = super::examine(&shards).unwrap();
        assert_eq!(finding.status, Status::Warning);
        assert!(finding.detail.ends_with(": no such file\\nm.wasm"));
        super::hide_reason(&mut shards);
        assert!(!super::examine(&shards).unwrap().detail.contains("m.wasm"));
    }
}
