//! The site's spelling in topic names, and warnings about patterns. The rules are the `mirror`
//! crate's.

use std::rc::Rc;

use daemon_config::mirror::MirrorConfig;
use daemon_node::shard::Shard;
use kafka_lite::catalog::is_internal;
use mirror_policy::topic_names::{TargetName, near_miss};
use mirror_state::SiteSpelling;
use tracing::{info, warn};

use crate::forward::runner::Runner;

/// Says how topic names spell the site, where that is not its name.
pub(crate) fn report_spelling(shard: &Shard, config: &MirrorConfig, spelling: SiteSpelling) {
    let site = config.site_name();
    let label = spelling.label(&site);
    if shard.id() != 0 || !uses_site(config) {
        return;
    }
    if label != site {
        match spelling.warning(&site) {
            Some(warning) => warn!(mirror = %config.name, "{warning}"),
            None => info!(mirror = %config.name, label, "topic names use this label for {{site}}"),
        }
    }
}

fn uses_site(config: &MirrorConfig) -> bool {
    let has_site = |target: &TargetName| target.of("a", "") != target.of("b", "");
    let mut patterns = config.downlink.topics.iter();
    has_site(&config.target)
        || has_site(&config.downlink.target)
        || patterns.any(|pattern| pattern.contains("{site}"))
}

/// Warns of patterns that forward nothing although a topic nearly matches.
pub(crate) fn check_patterns(shard: &Shard, runner: &Rc<Runner>) {
    if shard.id() != 0 {
        return;
    }
    let catalog = shard.catalog();
    for pattern in &runner.config().topics {
        let names = catalog.topics().map(|topic| &*topic.name);
        if let Some(warning) = near_miss(pattern, names.filter(|name| !is_internal(name))) {
            runner.input(|mirror, now| mirror.warn(now, &format!("mirror.topics: {warning}")));
        }
    }
}
