//! The brokers that this process's mirrors know, for the clients that run on other threads.

use std::collections::BTreeMap;
use std::sync::Mutex;

use daemon_config::mirror::MirrorConfig;
use daemon_runtime::lock::lock;
use mirror_policy::brokers::KnownBrokers;

/// By the name of the mirror.
static BROKERS: Mutex<BTreeMap<String, KnownBrokers>> = Mutex::new(BTreeMap::new());

/// Replaces those of a mirror; returns whether they have changed.
pub fn set(mirror: &str, brokers: &KnownBrokers) -> bool {
    let previous = lock(&BROKERS).insert(mirror.to_owned(), brokers.clone());
    previous.as_ref() != Some(brokers)
}

/// Those that were found through the present `bootstrap` of a mirror.
pub fn get(mirror: &MirrorConfig) -> Option<KnownBrokers> {
    let brokers = lock(&BROKERS).get(&mirror.name).cloned();
    brokers.filter(|brokers| brokers.bootstrap == mirror.bootstrap)
}
