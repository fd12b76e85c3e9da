//! Which topics are tiered, and whose objects wait for deletion.
//!
//! A topic's *series* counts how often tiering was turned on or off, so it is odd while the topic
//! is tiered. Each odd series has objects of its own. The entries change together with the topic.

use super::command::{Command, TopicId};
use super::snapshot::CatalogSnapshot;
use crate::order::CollectByInsert;
use crate::topic_config::is_tiered;

/// The space of the site's claim.
pub const TIER_SPACE: &str = "tier";
/// The key of the site's claim.
pub const TIER_CLAIM_KEY: &str = "claim";
/// The key of the claim on a site to which the broker is moving.
pub const TIER_NEXT_KEY: &str = "next";
/// The key of the names under which the site's owner has run.
pub const TIER_NAMES_KEY: &str = "names";
/// The key of the offsets above which nothing was uploaded under the claim.
pub const TIER_BOUNDS_KEY: &str = "bounds";
/// Has an empty entry for each series whose objects are to be deleted.
pub const TIER_DELETED_SPACE: &str = "tier.deleted";
const SERIES_SPACE: &str = "tier.series";

/// The protocol version of the commands that enable tiering.
pub(super) const TIER_VERSION: u16 = 3;

fn key_of(topic_id: &TopicId) -> String {
    format!("{:032x}", u128::from_be_bytes(*topic_id))
}

impl Command {
    pub(super) fn enables_tiering(&self) -> bool {
        if let Self::CreateTopic { configs, .. } = self {
            return is_tiered(configs);
        }
        let Self::AlterTopicConfigs { edits, .. } = self else {
            return false;
        };
        let set = edits
            .iter()
            .filter_map(|one| Some((one.name.clone(), one.value.clone()?)));
        is_tiered(&set.collect_by_insert())
    }
}

impl CatalogSnapshot {
    /// Returns the topic's series; 0 if it was never tiered.
    #[must_use]
    pub fn tier_series(&self, topic_id: &TopicId) -> u32 {
        let stored = self.entry(SERIES_SPACE, &key_of(topic_id));
        stored
            .and_then(|bytes| bytes.try_into().ok())
            .map_or(0, u32::from_be_bytes)
    }

    /// Returns whether any topic is tiered, or ever was.
    #[must_use]
    pub fn has_used_tiers(&self) -> bool {
        self.entries_changed_at(SERIES_SPACE) > 0
    }

    /// Iterates over the entries of [`TIER_DELETED_SPACE`]: key, topic id and series.
    pub fn deleted_tier_series(&self) -> impl Iterator<Item = (&str, TopicId, u32)> {
        self.entries(TIER_DELETED_SPACE).filter_map(|(key, _)| {
            let (topic_id, series) = key.split_once('-')?;
            let topic_id = u128::from_str_radix(topic_id, 16).ok()?.to_be_bytes();
            Some((key, topic_id, series.parse().ok()?))
        })
    }

    /// Brings the entries up to date after a topic was created, altered or deleted.
    pub(super) fn follow_tiering(&mut self, topic_id: &TopicId) {
        let (key, series, version) = (key_of(topic_id), self.tier_series(topic_id), self.version);
        let is_wanted = self
            .topic_by_id(topic_id)
            .map(|topic| is_tiered(&topic.configs));
        let was_tiered = series % 2 == 1;
        if series == 0 && is_wanted != Some(true) || is_wanted == Some(was_tiered) {
            return;
        }
        if was_tiered {
            let deleted = format!("{key}-{series}");
            self.entries
                .set(TIER_DELETED_SPACE, &deleted, Some(&[]), version);
        }
        let next = series.saturating_add(1).to_be_bytes();
        let value = is_wanted.map(|_| next.as_slice());
        self.entries.set(SERIES_SPACE, &key, value, version);
    }
}
