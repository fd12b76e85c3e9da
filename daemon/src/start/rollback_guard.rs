//! Keeps older releases from starting on the data directory while it uses a feature that they must
//! not ignore. [`REQUIREMENTS`] says which those are.

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use admin::Admin;
use config::site::history::History;
use config::site::parse_stored;
use kafka_lite::catalog::CatalogSnapshot;
use node::shard::Shard;
use node::site::routes::{self, Routes};
use runtime::data_directory::features::{Condition, REQUIREMENTS, Requirement};
use runtime::data_directory::set_required_features;
use runtime::lock::lock;
use tracing::{info, warn};

use super::site_checks::blocking;

/// Pause after a failed write, such as on a full disk. It doubles up to the maximum.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);

/// A required feature that is in use.
#[derive(PartialEq, Eq)]
struct FeatureUse {
    requirement: Requirement,
    /// What a release without it would do; it completes "it".
    harm: String,
}

pub(super) struct RollbackGuard {
    admin: Arc<Admin>,
    root: PathBuf,
    /// What the directory requires; `None` if that is not known.
    stored: Mutex<Option<Vec<FeatureUse>>>,
}

impl RollbackGuard {
    pub(super) fn new(admin: Arc<Admin>, root: &Path) -> Arc<Self> {
        let requires_nothing = admin.process.identity.required_features.is_empty();
        Arc::new(Self {
            admin,
            root: root.to_owned(),
            stored: Mutex::new(requires_nothing.then(Vec::new)),
        })
    }

    /// Follows the catalog and the settings, until it is dropped.
    pub(super) async fn run(self: Arc<Self>) {
        let changed = &self.admin.process.site.routes_changed;
        loop {
            changed.notified().await;
            self.update().await;
            let mut pause = RETRY_PAUSE_MIN;
            while lock(&self.stored).is_none() {
                tokio::select! {
                    () = changed.notified() => {}
                    () = tokio::time::sleep(pause) => pause = RETRY_PAUSE_MAX.min(pause * 2),
                }
                self.update().await;
            }
        }
    }

    /// Stores the present requirements. After a failure, the next call tries again.
    pub(super) async fn update(&self) {
        let current = |shard: &Rc<Shard>| routes::current(shard);
        let Ok(routes) = self.admin.control.execute(0, current).await else {
            return;
        };
        let uses = if self.admin.process.config.is_witness {
            Vec::new()
        } else {
            features_in_use(&routes)
        };
        if lock(&self.stored).as_ref() == Some(&uses) {
            return;
        }
        *lock(&self.stored) = None;
        let root = self.root.clone();
        let names = Vec::from_iter(uses.iter().map(|used| used.requirement.name.to_owned()));
        let store = move || set_required_features(&root, &names).map_err(|error| error.to_string());
        if let Err(error) = blocking(store).await {
            warn!(
                error,
                "failed to store which releases may open the data directory"
            );
            return;
        }
        log_requirements(&uses);
        *lock(&self.stored) = Some(uses);
    }
}

fn log_requirements(uses: &[FeatureUse]) {
    if uses.is_empty() {
        info!("no required feature prevents a rollback any more");
    }
    for FeatureUse { requirement, harm } in uses {
        let [major, minor, patch] = requirement.release;
        info!(
            feature = requirement.name,
            "a release before {major}.{minor}.{patch} now refuses this data directory: it {harm}"
        );
    }
}

fn features_in_use(routes: &Routes) -> Vec<FeatureUse> {
    let mut uses = Vec::new();
    for &requirement in REQUIREMENTS {
        if let Some(harm) = harm_of_ignoring(requirement.condition, routes) {
            uses.push(FeatureUse { requirement, harm });
        }
    }
    uses
}

/// `None` if the condition does not hold.
fn harm_of_ignoring(condition: Condition, routes: &Routes) -> Option<String> {
    match condition {
        Condition::HeldTopic => Some(format!(
            "would send what later releases hold back ({})",
            routes.first_held()?
        )),
        Condition::Renewed => config::bundle::overlay::is_active().then(|| {
            "would use the login, certificate and fleet keys that a renewal has replaced".to_owned()
        }),
        Condition::CommandOptions => Some(format!(
            "would run without mirrors, bridges and MQTT rules, because the applied site settings \
             have {}",
            applied_command_option(routes.catalog())?
        )),
        Condition::RuleOptions => Some(format!(
            "would run without mirrors, bridges and MQTT rules, because the applied site settings \
             have {} in a rule",
            applied_rule_option(routes.catalog())?
        )),
        Condition::PayloadFields => routes.has_payload_fields().then(|| {
            "could not read the stored MQTT rules and redactions, which have {json:…}".to_owned()
        }),
        Condition::PayloadTimes => routes
            .has_payload_times()
            .then(|| "could not read the stored MQTT rules, which have time=".to_owned()),
        Condition::ExtendedRules => routes.has_extended_rules().then(|| {
            "could not read the stored MQTT rules, which have zone= or an unusual path".to_owned()
        }),
        Condition::WideMapping => Some(format!(
            "would not forward the keys of topic {} that belong beyond the target's first 64 \
             partitions",
            mirror_service::key_mapping::wide_topic(routes.catalog())?
        )),
        Condition::SiteKeys(keys) => Some(format!(
            "would run without mirrors, bridges and MQTT rules, because the applied site settings \
             have keys that it does not know ({})",
            applied_keys(routes.catalog(), keys)?.join(", ")
        )),
    }
}

fn applied_rule_option(catalog: &CatalogSnapshot) -> Option<String> {
    let (revision, text) = History::of(catalog).ok()?.text(catalog).ok()??;
    let applied = parse_stored(text, revision).ok()?;
    let mut rules = applied.mqtt_publish_rules.rules().iter();
    rules.find_map(|rule| rule.later_options().pop())
}

fn applied_command_option(catalog: &CatalogSnapshot) -> Option<&'static str> {
    let (revision, text) = History::of(catalog).ok()?.text(catalog).ok()??;
    let applied = parse_stored(text, revision).ok()?;
    if applied
        .mqtt_publish_rules
        .expiries()
        .any(|expiry| expiry.is_some())
    {
        return Some("expiry= in a publish rule");
    }
    let mut bridges = applied.mqtt_bridges.iter();
    let is_live = bridges.any(|bridge| !bridge.forward.selection.live_filters.is_empty());
    is_live.then_some("qos=0 in the key forward of a bridge")
}

/// Where the stored text has these keys, if anywhere. Release 0.3.0 reads that text without the
/// later edits of the files.
fn applied_keys(catalog: &CatalogSnapshot, keys: &[&str]) -> Option<Vec<String>> {
    let (revision, text) = History::of(catalog).ok()?.text(catalog).ok()??;
    let applied = parse_stored(text, revision).ok()?;
    let found = applied.site_text.uses_of_keys(keys);
    (!found.is_empty()).then_some(found)
}
