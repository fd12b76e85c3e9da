//! The facts that show whether anybody can receive what a publish rule sends.

use std::collections::VecDeque;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::flows::Site;
use crate::limits::{REFUSED_FILTER_TIME, REFUSED_FILTERS_MAX};

/// An MQTT topic or filter of a publish rule that no subscription matches.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unreceived {
    /// The topic or filter.
    pub name: String,
    /// The ACLs have refused a subscription to it.
    pub is_refused: bool,
}

impl Unreceived {
    /// What to compare with the subscriptions, for the rule of these Kafka topics: its MQTT topics
    /// that a `refused` filter matches, and then its latest topic, or without one its `filter`.
    pub fn candidates(pattern: &str, filter: &str, site: &Site, refused: &[String]) -> Vec<Self> {
        let commands = (site.mqtt_topics.iter())
            .filter(|topic| topic.is_command && (site.matches)(pattern, &topic.kafka_topic));
        let mut names = commands.map(|topic| topic.name.as_str()).peekable();
        let new = |name: &str, is_refused| Self {
            name: name.to_owned(),
            is_refused,
        };
        let latest = new(names.peek().unwrap_or(&filter), false);
        let wanted = names.filter(|name| refused.iter().any(|it| (site.overlaps)(it, name)));
        wanted.map(|name| new(name, true)).chain([latest]).collect()
    }
}

/// The last filters that the ACLs have refused on one shard, the oldest first.
#[derive(Debug, Default)]
pub struct RefusedFilters(VecDeque<Refused>);

#[derive(Debug)]
struct Refused {
    user: String,
    filter: String,
    time: Duration,
}

impl RefusedFilters {
    /// A user has asked for a filter, without `$share/GROUP/`.
    pub fn handle_subscribe(&mut self, now: Duration, user: &str, filter: &str, is_allowed: bool) {
        (self.0).retain(|known| known.user != user || known.filter != filter);
        if !is_allowed {
            self.0.push_back(Refused {
                user: user.to_owned(),
                filter: filter.to_owned(),
                time: now,
            });
        }
        if self.0.len() > REFUSED_FILTERS_MAX {
            self.0.pop_front();
        }
    }

    /// Those of the last day.
    pub fn recent(&self, now: Duration) -> Vec<String> {
        let recent = self
            .0
            .iter()
            .filter(|it| now < it.time + REFUSED_FILTER_TIME);
        recent.map(|refused| refused.filter.clone()).collect()
    }
}
