//! What a downlink brings, and under which names.

use std::time::Duration;

use mirror_client::Login;
use mirror_policy::brokers::Address;
use mirror_policy::limits;
use mirror_policy::topic_names::{TargetName, TopicPatterns};
use mirror_state::SiteSpelling;
use mirror_state::origin::Site;

/// Which topics of the centre are brought, and what they are called here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DownlinkTopics {
    patterns: TopicPatterns,
    target: TargetName,
    site: String,
    /// The same with the site's other spelling: the configuration is read before the state that
    /// says which one holds, and until then both count as brought.
    plain: Option<Box<Self>>,
}

/// Where a partition is begun that was never read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Start {
    /// With the first record that the centre has.
    #[default]
    Earliest,
    /// Behind the last one. A partition that joins a topic already known, and a topic made anew,
    /// begin with their first record all the same.
    Latest,
}

/// What the operator chose for the downlink of one mirror.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DownlinkOptions {
    /// Name of the mirror.
    pub name: String,
    /// This gateway, as its origin headers say it.
    pub site: Site,
    /// Cluster id of this gateway: a broker that has it is not the centre.
    pub cluster_id: String,
    /// Brokers of the centre to ask first; not empty.
    pub bootstrap: Vec<Address>,
    /// Who this gateway is to the brokers of the centre; `None` does not log in.
    pub login: Option<Login>,
    /// What is brought.
    pub topics: DownlinkTopics,
    /// Where a partition is begun that was never read.
    pub start: Start,
    /// Time after which topics and partitions are looked for again.
    pub metadata_age: Duration,
    /// Time that the centre may hold a fetch back while it has no records.
    pub fetch_wait: Duration,
    /// Bytes of records in one local batch before compression; a single record may exceed it.
    pub batch_bytes: usize,
    /// Partitions at most on this shard.
    pub lanes_max: usize,
    /// Replaces [`limits::CURSOR_DELAY`] for a cursor that has moved by only a few records.
    pub cursor_delay: Duration,
}

impl DownlinkOptions {
    /// Defaults for a mirror of this name and site to these brokers.
    #[must_use]
    pub fn new(name: &str, site: Site, bootstrap: Vec<Address>, topics: DownlinkTopics) -> Self {
        Self {
            name: name.to_owned(),
            site,
            cluster_id: String::new(),
            bootstrap,
            login: None,
            topics,
            start: Start::Earliest,
            metadata_age: limits::METADATA_AGE_DEFAULT,
            fetch_wait: limits::FETCH_WAIT_DEFAULT,
            batch_bytes: limits::BATCH_BYTES_DEFAULT,
            lanes_max: limits::LANES_DEFAULT,
            cursor_delay: limits::CURSOR_DELAY,
        }
    }
}

impl DownlinkTopics {
    /// Topics that fit `patterns`, in which `{site}` stands for this gateway, under the names that
    /// `target` gives them.
    ///
    /// # Errors
    /// What is wrong, for the operator.
    pub fn new(patterns: &[String], target: TargetName, site: &str) -> Result<Self, String> {
        if !target.is_reversible() {
            return Err("{topic} is expected in it once".to_owned());
        }
        let spelled = |spelling: SiteSpelling| {
            let label = spelling.label(site);
            let named = patterns.iter().map(|one| one.replace("{site}", &label));
            Self {
                patterns: TopicPatterns::new(named.collect()),
                target: target.clone(),
                site: label,
                plain: None,
            }
        };
        Ok(Self {
            plain: (!site.is_ascii()).then(|| Box::new(spelled(SiteSpelling::Plain))),
            ..spelled(SiteSpelling::Hashed)
        })
    }

    /// The same for only the spelling that the mirror uses.
    #[must_use]
    pub fn spelled(mut self, spelling: SiteSpelling) -> Self {
        match (self.plain.take(), spelling) {
            (Some(plain), SiteSpelling::Plain) => *plain,
            (Some(_) | None, _) => self,
        }
    }

    /// Which topics of the centre are brought.
    #[must_use]
    pub fn patterns(&self) -> &TopicPatterns {
        &self.patterns
    }

    /// Patterns for the local names of those topics.
    #[must_use]
    pub fn local_patterns(&self) -> Vec<String> {
        let local = |pattern: &str| match pattern.starts_with(".*") {
            // Only at the beginning does it stand for any characters.
            true => self.local_of(&pattern.replace(".*", "*")),
            false => self.local_of(pattern),
        };
        self.patterns.iter().map(local).collect()
    }

    /// The place of the first pattern that matches a topic of the centre.
    #[must_use]
    pub fn place_of(&self, topic: &str) -> Option<usize> {
        let mut patterns = self.patterns.iter();
        patterns.position(|pattern| mirror_policy::topic_names::matches(pattern, topic))
    }

    /// What a topic of the centre is called here.
    #[must_use]
    pub fn local_of(&self, topic: &str) -> String {
        self.target.of(&self.site, topic)
    }

    /// The topic of the centre behind a local one; `None` if nothing is brought into that.
    #[must_use]
    pub fn centre_of<'a>(&self, local: &'a str) -> Option<&'a str> {
        let topic = self.target.source_of(&self.site, local);
        let topic = topic.filter(|topic| self.patterns.matches(topic));
        topic.or_else(|| self.plain.as_ref()?.centre_of(local))
    }
}

#[cfg(test)]
mod tests {
    use mirror_policy::topic_names::TargetName;

    use super::DownlinkTopics;

    #[test]
    fn names_lead_both_ways() {
        let topics = |patterns: &[&str], target: &str| {
            let patterns: Vec<String> = patterns.iter().map(|one| (*one).to_owned()).collect();
            DownlinkTopics::new(&patterns, TargetName::new(target).unwrap(), "plant 7")
        };
        let plain = topics(&["commands*", "to.{site}"], "{topic}").unwrap();
        assert_eq!(plain.local_of("commands.a"), "commands.a");
        assert_eq!(plain.centre_of("commands.a"), Some("commands.a"));
        assert_eq!(plain.centre_of("to.plant_7"), Some("to.plant_7"));
        assert_eq!(plain.centre_of("to.plant_8"), None);
        assert_eq!(plain.centre_of("commands.a.dead-letter"), None);
        let named = topics(&["commands"], "{site}.{topic}.in").unwrap();
        assert_eq!(named.local_of("commands"), "plant_7.commands.in");
        assert_eq!(named.centre_of("plant_7.commands.in"), Some("commands"));
        assert_eq!(named.centre_of("commands"), None);
        assert_eq!(named.centre_of("plant_7..in"), None);
        let any = topics(&[".*mands", "to.{site}"], "in.{topic}").unwrap();
        assert_eq!(any.local_patterns(), ["in.*mands", "in.to.plant_7"]);
        let letters = topics(&["a.dead-letter"], "down.{topic}").unwrap();
        let centre = letters.centre_of("down.a.dead-letter");
        assert_eq!(centre, Some("a.dead-letter"), "of nothing that is brought");
        for target in ["all", "{topic}{topic}"] {
            assert!(topics(&["c"], target).is_err(), "{target}");
        }
    }
}
