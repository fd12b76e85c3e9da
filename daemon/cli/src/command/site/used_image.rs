//! Keeps `site join` from passing off the records of a used image as those of the new site.

use std::collections::BTreeSet;
use std::path::Path;

use daemon_config::own_data::OWN_DATA;
use daemon_runtime::data_directory::{is_unused, stored_cluster_id, stored_topics};
use health::text::printable;
use kafka_lite::catalog::{METADATA_TOPIC, MIRROR_TOPIC, SCHEMAS_TOPIC, is_internal};
use kafka_lite::order::CollectByInsert;

/// Topics that the error names.
const TOPICS_SHOWN_MAX: usize = 3;

/// The mark of a data directory whose journal has been written to the logs.
const CLEAN_MARK: &str = "sluice.clean";

/// The system into which a bundle is installed.
pub(super) struct Machine<'a> {
    pub(super) data_directory: &'a Path,
    /// The names that its installed bundle and its mirrors give its site.
    pub(super) sites: Vec<String>,
    /// It is mounted on another machine, and is not the one that runs the command.
    pub(super) is_image: bool,
}

impl Machine<'_> {
    /// A topic whose records are only in the journal has no directory yet.
    fn has_used_journal(&self) -> bool {
        let root = self.data_directory;
        stored_cluster_id(root).is_some()
            && !root.join(CLEAN_MARK).exists()
            && !is_unused(root, OWN_DATA)
    }

    /// Refuses topics that may have been stored for another site than `site`.
    pub(super) fn check_records(&self, site: &str) -> Result<(), String> {
        let mut topics: BTreeSet<String> = stored_topics(self.data_directory).collect_by_insert();
        // A running gateway that joins its first site has taken its readings there.
        let is_first_site =
            !self.is_image && self.sites.is_empty() && !topics.contains(MIRROR_TOPIC);
        topics.retain(|topic| {
            !is_internal(topic) && ![METADATA_TOPIC, SCHEMAS_TOPIC].contains(&topic.as_str())
        });
        if is_first_site || self.sites.iter().any(|own| own == site) {
            return Ok(());
        }
        let evidence = if !topics.is_empty() {
            let shown = topics.iter().take(TOPICS_SHOWN_MAX);
            let shown = Vec::from_iter(shown.map(|topic| printable(topic)));
            format!("such as {}", shown.join(", "))
        } else if self.has_used_journal() {
            "in the journal of a broker that was not stopped".to_owned()
        } else {
            return Ok(());
        };
        let origin = match self.sites.first() {
            Some(earlier) => format!("site {}", printable(earlier)),
            None => "an earlier use".to_owned(),
        };
        Err(format!(
            "{} has data from {origin}, {evidence}; its records would be sent as those of site \
             {site}; empty that directory while the service is stopped, or add --keep-records to \
             send them",
            self.data_directory.display()
        ))
    }
}
