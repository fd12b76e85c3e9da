//! Keeps release 0.8.0 from starting on applied settings that it cannot read. It would run without
//! mirrors, bridges, MQTT rules and transforms.

use std::sync::Arc;

use daemon_config::Config;
use daemon_config::site::history::History;
use daemon_config::site::parse_stored;
use daemon_node::shard::Process;
use daemon_runtime::data_directory::set_required_features;
use kafka_lite::catalog::CatalogSnapshot;
use tracing::{info, warn};

use super::site_checks::blocking;

/// Stores the required features in the marker of the data directory.
pub(super) struct RollbackGuard {
    /// What the marker names; `None` after a failed write.
    stored: Option<Vec<String>>,
}

impl RollbackGuard {
    pub(super) fn new(process: &Process) -> Self {
        let stored = Some(process.identity.required_features.clone());
        Self { stored }
    }

    /// Returns whether the marker is up to date.
    pub(super) async fn update(
        &mut self,
        process: &Process,
        catalog: Arc<CatalogSnapshot>,
    ) -> bool {
        // Settings that cannot be read may use any feature, so the marker stays.
        let Ok(names) = blocking(move || features_in_use(&catalog)).await else {
            return true;
        };
        if process.config.is_witness || self.stored.as_ref() == Some(&names) {
            return true;
        }
        let (root, features) = (process.config.data_dir.clone(), names.clone());
        let store = move || set_required_features(&root, &features).map_err(|it| it.to_string());
        let result = blocking(store).await;
        match &result {
            Ok(()) => info!(features = ?names, "stored the features that prevent a rollback"),
            Err(error) => warn!(
                error,
                "failed to store the features that prevent a rollback"
            ),
        }
        self.stored = result.ok().map(|()| names);
        self.stored.is_some()
    }
}

fn features_in_use(catalog: &CatalogSnapshot) -> Result<Vec<String>, String> {
    let Some((revision, text)) = History::of(catalog)?.text(catalog)? else {
        return Ok(Vec::new());
    };
    Ok(features_of(&parse_stored(text, revision)?))
}

/// The names of `LATER_FEATURES` that these settings use.
fn features_of(applied: &Config) -> Vec<String> {
    let mut names = Vec::new();
    if applied.site_text.has_table_key("local.topics") {
        names.push("local-topics".to_owned());
    }
    if (applied.transforms.iter()).any(|table| table.definition.reads_all_topics()) {
        names.push("redact-all-topics".to_owned());
    }
    let mut transforms = applied.transforms.iter();
    if transforms.any(|table| table.definition.has_stored_state()) {
        names.push("summary-alarm".to_owned());
    }
    names
}
