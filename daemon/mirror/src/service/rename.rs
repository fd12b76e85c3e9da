//! Lets a mirror that only has another name continue where it was.
//!
//! A mirror without positions continues one that is neither configured nor forgotten, if that one
//! has sent a topic to the same target in the same cluster. Only the centre can tell its cluster
//! id, so a mirror with such a candidate starts after its first contact. During an outage, it takes
//! the cluster to which the same `bootstrap` has led before.

use std::rc::Rc;
use std::sync::Arc;

use daemon_config::mirror::MirrorConfig;
use daemon_node::readers;
use daemon_node::readers::names::{Change, Table};
use daemon_node::shard::Shard;
use daemon_runtime::task;
use kafka_lite::catalog::TopicId;
use kafka_lite::primitive::Uuid;
use mirror::verify::{Query, Response, Subject};
use mirror_state::progress::{LaneKey, Progress, StateKey, decode_brokers};
use mirror_state::{SiteSpelling, SourceKey};
use storage_policy::readers::ReaderKind;
use tracing::{debug, info};

use super::MirrorService;
use crate::base::limits::{MIRROR_STATE_RETRY, RENAME_PATIENCE};
use crate::base::{names, state};
use crate::forward::runner::Runner;
use crate::link::connection::Host;

/// A removed mirror that has used the same target name.
struct Candidate {
    name: String,
    /// The local topic that it has sent there.
    topic: String,
    cluster_id: String,
    /// Its leader epoch and cursor in a partition of that topic.
    position: (i32, i64),
}

impl MirrorService {
    /// Decides under which name a mirror's state is stored. `new_runner` builds the mirror.
    pub(super) async fn settle_name(
        &self,
        shard: &Rc<Shard>,
        config: &MirrorConfig,
        new_runner: impl FnOnce() -> Result<Rc<Runner>, String>,
    ) -> Result<(), String> {
        let name = config.name.clone();
        let start: Change = Arc::new(move |names, all| names.handle_start(&name, all));
        Table::Mirrors.change(shard, start).await;
        let mut candidates = find_candidates(shard, config).await;
        if let Some(first) = candidates.first() {
            info!(
                mirror = %config.name, removed = %first.name,
                "waiting for the centre, to learn whether this mirror continues a removed one"
            );
            let last_id = last_cluster_id(shard, config, &first.name).await;
            let cluster_id = (self.identify_centre(new_runner()?, &first.topic, last_id)).await;
            candidates.retain(|candidate| candidate.cluster_id == cluster_id);
        }
        let furthest = candidates
            .into_iter()
            .max_by_key(|candidate| candidate.position);
        if let Some(Candidate { name: old, .. }) = furthest {
            info!(mirror = %config.name, removed = %old, "continuing a removed mirror");
            let new = config.name.clone();
            let rename: Change = Arc::new(move |names, all| names.handle_rename(&old, &new, all));
            Table::Mirrors.change(shard, rename).await;
        }
        if names::load(shard).contains(&config.name) {
            readers::reload(shard);
        }
        Ok(())
    }

    /// Runs a mirror without sources until it knows the centre's cluster id, or returns `last_id`
    /// if the first attempt fails. Meanwhile, the status shows the faults of its link.
    async fn identify_centre(
        &self,
        runner: Rc<Runner>,
        topic: &str,
        last_id: Option<String>,
    ) -> String {
        let query = Query {
            run: 0,
            partition: 0,
            subject: Subject::Topic,
        };
        runner.takes_sources.set(false);
        runner.spawn(Rc::clone(&runner).run_timers());
        self.add_runner(runner.shard(), Rc::clone(&runner));
        runner.input(|mirror, now| mirror.begin_verification(now, query.run));
        let cluster_id = loop {
            let response = task::timeout(RENAME_PATIENCE, runner.query(topic, &query)).await;
            // A centre that denies the topic still names itself.
            let cluster_id = runner.inspect(|mirror, _| mirror.centre_id().to_owned());
            if !cluster_id.is_empty() || matches!(response, Ok(Response::Topic(..))) {
                break cluster_id;
            }
            if let Some(last_id) = last_id {
                break last_id;
            }
            task::sleep(MIRROR_STATE_RETRY).await;
        };
        runner.stop.take();
        runner.links().close_all();
        let mut runners = self.forwarders.runners.borrow_mut();
        runners.retain(|other| !Rc::ptr_eq(other, &runner));
        cluster_id
    }
}

/// The cluster that the removed mirror `name` has found last, if it had the same `bootstrap`.
async fn last_cluster_id(shard: &Rc<Shard>, config: &MirrorConfig, name: &str) -> Option<String> {
    let key = StateKey::Brokers(name.to_owned()).encode();
    let brokers = decode_brokers(&state::read(shard, key).await).ok()?;
    (brokers.bootstrap == config.bootstrap).then_some(brokers.cluster_id)
}

/// Empty for a mirror that has positions of its own.
async fn find_candidates(shard: &Rc<Shard>, config: &MirrorConfig) -> Vec<Candidate> {
    let mut stored = loop {
        match readers::start::stored_readers(shard, ReaderKind::Mirror).await {
            Ok(stored) => break stored,
            Err(reason) => debug!(
                reason,
                "failed to load the positions of the mirrors; retrying"
            ),
        }
        task::sleep(MIRROR_STATE_RETRY).await;
    };
    let (names, settings) = (names::load(shard), shard.settings());
    let uses_state_of =
        |config: &MirrorConfig, name: &str| names.stored(&config.name) == names.stored(name);
    if stored.keys().any(|name| uses_state_of(config, name)) {
        return Vec::new();
    }
    stored.retain(|name, _| {
        !settings
            .mirrors
            .iter()
            .any(|other| uses_state_of(other, name))
    });
    let mut candidates = Vec::new();
    for (name, topic_ids) in stored {
        for topic_id in topic_ids {
            if let Some(candidate) = examine_topic(shard, config, &name, topic_id).await {
                candidates.push(candidate);
                break;
            }
        }
    }
    candidates
}

/// The removed mirror `name`, if it has sent this topic to the target that `config` gives it.
async fn examine_topic(
    shard: &Rc<Shard>,
    config: &MirrorConfig,
    name: &str,
    topic_id: TopicId,
) -> Option<Candidate> {
    let catalog = shard.catalog();
    let topic = catalog.topic_by_id(&topic_id)?;
    config.priority_of(&topic.name)?;
    let targets = [SiteSpelling::Hashed, SiteSpelling::Plain].map(|spelling| {
        config
            .target
            .of(&spelling.label(&config.site_name()), &topic.name)
    });
    for partition in (0..).take(topic.partitions.len()) {
        let source = SourceKey {
            topic_id: Uuid(topic_id),
            partition,
        };
        let key = StateKey::Lane(name.to_owned(), LaneKey { source, lane: 0 });
        if let Ok(progress) = Progress::decode(&state::read(shard, key.encode()).await)
            && let Some(target) = progress.target
            && targets.contains(&target.topic)
        {
            return Some(Candidate {
                name: name.to_owned(),
                topic: topic.name.to_string(),
                cluster_id: target.cluster_id,
                position: (progress.leader_epoch, progress.cursor),
            });
        }
    }
    None
}
