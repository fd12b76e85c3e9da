//! Finds compacted targets in which sites overwrite each other's values.
//!
//! Sites may share a compacted topic if their keys differ, so the settings alone prove nothing. The
//! evidence is a bounded sample of the newest records: their keys, and the sites in their origins.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};

use daemon_config::HostPort;
use daemon_outbound::kafka::{Connection, Problem};
use daemon_outbound::sample::Sampler;
use health::Finding;
use health::text::count;
use kafka_lite::api::describe_configs::DescribeConfigsResponse;
use kafka_lite::record_batch::Record;
use mirror_client::configs_request;
use mirror_policy::cleanup::{CLEANUP_POLICY, CleanupPolicy as Policy};
use mirror_state::origin::origins;

use super::rights::Subject;

/// Keys and sites that one sample remembers. At either bound, it ends.
const KEYS_MAX: usize = 100_000;
const SITES_MAX: usize = 1_000;

/// The address of the leader of each partition, by target topic.
pub(super) type Leaders = BTreeMap<String, BTreeMap<i32, HostPort>>;

/// Who has written the sampled records of one topic.
#[derive(Default)]
struct Writers {
    sites: Vec<String>,
    /// By the hash of a key: the index of its first site.
    keys: BTreeMap<u64, usize>,
    /// Two sites that have written the same key.
    collision: Option<(String, String)>,
    /// This site has forwarded one of the records.
    has_own: bool,
    record_count: u64,
    /// The sample has all records of the topic.
    is_complete: bool,
}

impl Writers {
    /// Returns whether further records are wanted.
    fn add(&mut self, own_site: &str, record: &Record<'_>) -> bool {
        self.record_count += 1;
        self.has_own |= origins(record.headers).any(|origin| origin.site == own_site);
        let (Some(origin), Some(key)) = (origins(record.headers).next(), record.key) else {
            return true;
        };
        let known = self.sites.iter().position(|site| site == origin.site);
        let index = known.unwrap_or(self.sites.len());
        if known.is_none() {
            self.sites.push(origin.site.to_owned());
        }
        let mut hasher = DefaultHasher::new();
        hasher.write(key);
        let first = *self.keys.entry(hasher.finish()).or_insert(index);
        if first != index
            && let Some(other) = self.sites.get(first)
        {
            self.collision = Some((other.clone(), origin.site.to_owned()));
        }
        self.collision.is_none() && self.keys.len() < KEYS_MAX && self.sites.len() < SITES_MAX
    }
}

/// One finding for each target that may be compacted, and that other sites write to.
pub(super) fn examine(
    subject: &Subject<'_>,
    leaders: &Leaders,
    connection: &mut Connection,
    sampler: &mut Sampler<'_>,
) -> Vec<Finding> {
    if subject.mirror.target.has_site() || leaders.is_empty() {
        return Vec::new();
    }
    let site = subject.mirror.site_name();
    let policies = policies(connection, leaders).unwrap_or_default();
    let policy_of = |topic: &str| policies.get(topic).copied().unwrap_or(Policy::Unknown);
    let mut suspects = Vec::from_iter(leaders);
    suspects.retain(|(topic, _)| policy_of(topic).may_compact());
    sampler.plan(suspects.iter().map(|(_, leaders)| leaders.len()).sum());
    let mut findings = Vec::new();
    for (topic, leaders) in suspects {
        let policy = policy_of(topic);
        let mut writers = Writers::default();
        match sampler.read(topic, leaders, &mut |record| writers.add(&site, record)) {
            Ok(is_complete) => {
                writers.is_complete = is_complete;
                findings.extend(judge(subject, topic, policy, &writers));
            }
            // The check of the rights reports that.
            Err(problem) if problem.is_denied && policy == Policy::Unknown => {}
            Err(Problem { detail, .. }) => {
                let detail = format!("it is unknown whether sites share keys in {topic}: {detail}");
                findings.push(Finding::skipped(&name_of(subject), detail));
                break;
            }
        }
    }
    findings
}

fn name_of(subject: &Subject<'_>) -> String {
    format!("keys {}", subject.mirror.name)
}

fn judge(subject: &Subject<'_>, topic: &str, policy: Policy, writers: &Writers) -> Option<Finding> {
    let name = name_of(subject);
    let remedy = format!(
        "for each site, create the topic SITE.{topic} with cleanup.policy=compact, and set its \
         mirror's target = \"{{site}}.{}\"; all its topics are then sent again under new names, \
         to which the consumers must move",
        subject.mirror.target.pattern()
    );
    if let Some((first, second)) = &writers.collision {
        let evidence = format!("the sites {first} and {second} write the same keys to {topic}");
        if policy == Policy::Unknown {
            let detail = format!(
                "{evidence}; they overwrite each other's values if it is compacted, which the \
                 centre does not say"
            );
            let advice = format!(
                "grant `describe-configs` on it to the mirror's user; if it is compacted, {remedy}"
            );
            return Some(Finding::warning(&name, detail).advise(advice));
        }
        let detail = format!("{evidence}, which is compacted: they overwrite each other's values");
        return Some(Finding::warning(&name, detail).advise(remedy));
    }
    if !policy.is_compact() {
        return None;
    }
    if !writers.is_complete {
        let detail = format!(
            "no two sites share a key in a sample of {} of the compacted topic {topic}; the rest \
             is unknown",
            count(writers.record_count, "record")
        );
        return Some(Finding::skipped(&name, detail));
    }
    // Compaction may have removed the evidence.
    let site = subject.mirror.site_name();
    let other = writers.sites.iter().find(|other| **other != site)?;
    let evidence = format!("the compacted topic {topic} has records of the site {other}");
    let mut lanes = subject.status.into_iter().flat_map(|status| &status.lanes);
    let has_sent = lanes.any(|lane| lane.target_topic == topic && lane.mirrored_records > 0);
    if has_sent && !writers.has_own {
        let detail = format!(
            "{evidence}, and none of this site's are left: records with the same keys may have \
             overwritten them"
        );
        return Some(Finding::warning(&name, detail).advise(remedy));
    }
    let detail = format!(
        "{evidence}; no key has records of two sites now, but it is unknown whether compaction \
         has removed such records"
    );
    Some(
        Finding::skipped(&name, detail).advise(format!("if sites can have the same key: {remedy}")),
    )
}

/// The policies that the centre describes.
fn policies(
    connection: &mut Connection,
    leaders: &Leaders,
) -> Result<BTreeMap<String, Policy>, Problem> {
    let topics = Vec::from_iter(leaders.keys().cloned());
    let frame = connection.call(&configs_request(&topics, &[CLEANUP_POLICY]))?;
    let response: DescribeConfigsResponse<'_> = frame.decode()?;
    let mut policies = BTreeMap::new();
    for result in &response.results {
        policies.insert(result.resource_name.to_string(), Policy::of(result));
    }
    Ok(policies)
}
