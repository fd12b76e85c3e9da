//! Whether the bucket of `[tier]` can be reached with its credentials. Nothing is written.

use daemon_config::Config;
use daemon_outbound::bucket::Client;
use health::Finding;
use tier::key::Site;
use tier::{Store, TierError};

use super::{AS_ROOT, is_denied};
use crate::command::tier::complete;

pub(super) fn examine(config: &Config) -> Vec<Finding> {
    if !config.tier.is_configured() {
        return Vec::new();
    }
    let mut checks = vec![reach(config)];
    let is_remote = config
        .tier
        .endpoint
        .as_ref()
        .is_some_and(|(address, _)| !address.is_loopback());
    if is_remote && !config.mirrors.is_empty() && config.tier.link.is_none() {
        let detail = "a topic that is mirrored and tiered is sent twice";
        let advice = "if both use one uplink, set tier.link to share the mirror's limits";
        checks.push(Finding::warning("tier link", detail).advise(advice));
    }
    checks
}

fn reach(config: &Config) -> Finding {
    let tier = &config.tier;
    if tier.credentials_file.as_deref().is_some_and(is_denied) {
        return Finding::skipped("tier", "this user may not read the credentials").advise(AS_ROOT);
    }
    let client = match Client::new(tier) {
        Ok(client) => client,
        Err(reason) => return Finding::failed("tier", reason),
    };
    let site = Site::new(&tier.prefix, &tier.site_name());
    let bucket = tier.bucket.as_deref().unwrap_or_default();
    match complete(client.list(&site.claims(), None, 1)) {
        Ok(_) => Finding::ok("tier", format!("bucket {bucket} accepts the credentials")),
        // The broker works without its bucket, and uploads when that is back.
        Err(error @ TierError::Unavailable(_)) => Finding::warning("tier", error.to_string())
            .advise("check tier.endpoint, the store and the network"),
        Err(error) => Finding::failed("tier", error.to_string())
            .advise("check tier.bucket, tier.region and tier.credentials.file"),
    }
}
