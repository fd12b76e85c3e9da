//! What the page asks of a node: this one, or another of its cluster.
//!
//! Layout            docs/formats/cluster-links.md

use std::cell::RefCell;
use std::marker::PhantomData;
use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use daemon_kafka::group_service::coordinator;
use daemon_node::leader_call::serve_leader;
use daemon_node::partition::Partition;
use daemon_node::peers::{self, Call};
use daemon_node::shard::Shard;
use daemon_node::verdict::{self, Scope};
use futures_util::future::join_all;
use kafka_coordinator::group::{Coordinator, FetchedTopic};
use kafka_lite::primitive::Uuid;
use kafka_lite::serialize::to_postcard;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use web::history::{Intake, Share};
use web::limits::{COMMITS_MAX, ROWS_MAX};
use web::pages::clients::ClientSearch;
use web::pages::groups::{Commit, Group};
use web::pages::retained::Retained;
use web::pages::topics::Extent;
use web::query::TextSearch;
use web::search::Excerpt;

use super::clients::{Describe, Disconnect};
use super::history::{handle_visit, history};
use super::limits::{NODE_TIMEOUT, RETAINED_PREVIEW_BYTES};
use super::logins::RefusedLogins;
use super::records::SearchCall;
use super::retained::DeleteRetained;
use super::warnings::Warnings;

/// A request that any shard of a node can answer for the whole node.
pub(super) trait Question: Serialize + DeserializeOwned + Send + 'static {
    /// The kind of its call.
    const ID: u16;
    type Answer: Serialize + DeserializeOwned;

    async fn answer(self, shard: &Rc<Shard>) -> Self::Answer;
}

/// A question travels as the payload of its call, because it may be larger than a header.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
struct Remote<Q>(PhantomData<Q>);

impl<Q: Question> Call for Remote<Q> {
    const ID: u16 = Q::ID;
    type Response = ();
}

/// Asks the questions of one page, and waits for no node twice.
pub(super) struct Asker {
    pub(super) shard: Rc<Shard>,
    silent_nodes: RefCell<Vec<i32>>,
}

/// Serves the questions of other nodes; to be called on every shard.
pub(crate) fn serve(shard: &Shard) {
    fn one<Q: Question>(shard: &Shard) {
        peers::serve(
            shard,
            |shard, _from, _: Remote<Q>, payload: Bytes| async move {
                let answer = match postcard::from_bytes::<Q>(&payload) {
                    Ok(question) => to_postcard(&question.answer(&shard).await),
                    // A question of another release gets no payload.
                    Err(_) => Vec::new(),
                };
                ((), Bytes::from(answer))
            },
        );
    }
    one::<Extents>(shard);
    one::<StableEnds>(shard);
    serve_leader::<SearchCall>(shard);
    one::<Groups>(shard);
    one::<RetainedTopics>(shard);
    one::<Mirrors>(shard);
    one::<Rates>(shard);
    one::<NodeChecks>(shard);
    one::<Shares>(shard);
    one::<ClientSearch>(shard);
    one::<Describe>(shard);
    one::<Disconnect>(shard);
    one::<DeleteRetained>(shard);
    one::<RefusedLogins>(shard);
    one::<Warnings>(shard);
}

impl Asker {
    pub(super) fn new(shard: Rc<Shard>, silent_nodes: Vec<i32>) -> Rc<Self> {
        let silent_nodes = RefCell::new(silent_nodes);
        Rc::new(Self {
            shard,
            silent_nodes,
        })
    }

    pub(super) fn silent_nodes(&self) -> Vec<i32> {
        self.silent_nodes.borrow().clone()
    }

    pub(super) fn add_silent_node(&self, node: i32) {
        if !self.silent_nodes.borrow().contains(&node) {
            self.silent_nodes.borrow_mut().push(node);
        }
    }

    /// `None` if the node does not respond.
    pub(super) async fn ask<Q: Question>(&self, node: i32, question: Q) -> Option<Q::Answer> {
        if node == self.shard.node_id() {
            return Some(question.answer(&self.shard).await);
        }
        if self.silent_nodes.borrow().contains(&node) {
            return None;
        }
        let payload = Bytes::from(to_postcard(&question));
        let call = Remote::<Q>(PhantomData);
        let response = peers::call(&self.shard, node, call, payload, NODE_TIMEOUT).await;
        let answer = response
            .ok()
            .and_then(|((), bytes)| postcard::from_bytes(&bytes).ok());
        if answer.is_none() {
            self.add_silent_node(node);
        }
        answer
    }

    /// The answers of all nodes that are up. One that is down leads nothing.
    pub(super) async fn ask_all<Q: Question + Clone>(&self, question: Q) -> Vec<(i32, Q::Answer)> {
        let mut answers = self.ask_others(question.clone()).await;
        answers.push((self.shard.node_id(), question.answer(&self.shard).await));
        answers
    }

    /// The same without this node.
    pub(super) async fn ask_others<Q: Question + Clone>(
        &self,
        question: Q,
    ) -> Vec<(i32, Q::Answer)> {
        let (catalog, own) = (self.shard.catalog(), self.shard.node_id());
        let others = catalog.nodes().keys().copied().filter(|node| {
            *node != own && self.shard.is_clustered() && peers::is_up(&self.shard, *node)
        });
        let asked = others.map(|node| {
            let question = question.clone();
            async move { Some((node, self.ask(node, question).await?)) }
        });
        join_all(asked).await.into_iter().flatten().collect()
    }
}

/// Joins what each shard of this node returns.
async fn of_all_shards<Q, T>(
    shard: &Rc<Shard>,
    question: &Q,
    part: fn(&Q, &Rc<Shard>) -> Vec<T>,
) -> Vec<T>
where
    Q: Question + Clone,
    T: Send + 'static,
{
    let mut all = Vec::new();
    for id in 0..shard.shard_count() {
        let question = question.clone();
        let answer = shard.call_async(id, move |there| async move {
            there.yield_if_due().await;
            part(&question, &there)
        });
        all.extend(answer.await);
    }
    all
}

/// The offsets and sizes of those of these partitions that a node leads.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Extents(pub(super) Vec<(String, Range<i32>)>);

impl Question for Extents {
    const ID: u16 = 140;
    /// The position of the topic in the question, and the partition.
    type Answer = Vec<((usize, i32), Extent)>;

    async fn answer(self, shard: &Rc<Shard>) -> Self::Answer {
        of_all_shards(shard, &self, |question, there| {
            question.of_shard(there, |one| {
                Some(Extent {
                    start: one.first_offset(),
                    end: one.high_watermark(),
                    bytes: one.stored_bytes(),
                    newest_ms: one.last_append_ms(),
                })
            })
        })
        .await
    }
}

/// The last stable offsets of the same partitions, where they are below the high watermark.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct StableEnds(pub(super) Extents);

impl Question for StableEnds {
    const ID: u16 = 156;
    type Answer = Vec<((usize, i32), i64)>;

    async fn answer(self, shard: &Rc<Shard>) -> Self::Answer {
        of_all_shards(shard, &self, |question, there| {
            question.0.of_shard(there, |one| {
                Some(one.last_stable_offset()).filter(|end| *end < one.high_watermark())
            })
        })
        .await
    }
}

impl Extents {
    fn of_shard<T>(
        &self,
        shard: &Shard,
        describe: fn(&Partition) -> Option<T>,
    ) -> Vec<((usize, i32), T)> {
        let (catalog, partitions) = (shard.catalog(), shard.state().partitions());
        let mut extents = Vec::new();
        for (number, (name, wanted)) in self.0.iter().enumerate() {
            let Some(topic) = catalog.topic(name) else {
                continue;
            };
            let existing = wanted
                .clone()
                .take_while(|index| topic.partition(*index).is_some());
            let here = existing.filter_map(|index| partitions.get(Uuid(topic.topic_id), index));
            let led = here.filter(|one| one.is_ready());
            extents.extend(led.filter_map(|one| Some(((number, one.index()), describe(&one)?))));
        }
        extents
    }
}

/// The groups that a node coordinates.
#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Groups {
    /// The first by name that contain `filter`, and one more than fit a page.
    Page { filter: String, after: String },
    /// This one, with its members.
    Named(String),
}

impl Question for Groups {
    const ID: u16 = 142;
    type Answer = Vec<Group>;

    async fn answer(self, shard: &Rc<Shard>) -> Vec<Group> {
        of_all_shards(shard, &self, |question, there| {
            coordinator(there).inspect(|groups| question.of(groups))
        })
        .await
    }
}

impl Groups {
    fn of(&self, coordinator: &Coordinator) -> Vec<Group> {
        let (mut names, members_max) = match self {
            Self::Named(name) => (vec![name.clone()], ROWS_MAX),
            Self::Page { filter, after } => {
                let search = TextSearch::new(filter);
                let all = coordinator
                    .list(&[], &[])
                    .1
                    .into_iter()
                    .map(|one| one.group_id);
                (
                    all.filter(|name| name > after && search.finds(&[name.as_str()]))
                        .collect(),
                    0,
                )
            }
        };
        names.sort_unstable();
        let mut commits_left = COMMITS_MAX;
        let describe = |name: String| {
            let (state, mut members) = state_and_members(coordinator, &name)?;
            let offsets = coordinator.fetch_offsets(&name, None, false).ok()?;
            let count: usize = offsets.iter().map(|topic| topic.partitions.len()).sum();
            let is_partial = count > commits_left;
            let topics = offsets
                .into_iter()
                .filter(|_| !is_partial)
                .map(commits)
                .collect();
            commits_left -= if is_partial { 0 } else { count };
            let member_count = members.len();
            members.truncate(members_max);
            Some(Group {
                state,
                members,
                name,
                member_count,
                topics,
                is_partial,
            })
        };
        names
            .into_iter()
            .take(ROWS_MAX + 1)
            .filter_map(describe)
            .collect()
    }
}

/// The state of a group of either protocol, and the client id and host of each member.
fn state_and_members(core: &Coordinator, name: &str) -> Option<(String, Vec<(String, String)>)> {
    if let Ok(group) = core.describe_consumer_group(name) {
        let members = (group.members.into_iter()).map(|one| (one.client_id, one.client_host));
        return Some((group.state.to_owned(), members.collect()));
    }
    let group = core.describe(name).ok()?;
    let members = (group.members.into_iter()).map(|one| (one.client_id, one.client_host));
    Some((group.state.to_string(), members.collect()))
}

fn commits(topic: FetchedTopic<'_>) -> (String, Vec<Commit>) {
    let commits = topic
        .partitions
        .into_iter()
        .filter_map(|(partition, fetched)| {
            let committed = fetched.ok()??;
            Some(Commit {
                partition,
                offset: committed.offset,
                time_ms: committed.commit_timestamp_ms,
                end: None,
            })
        });
    (topic.name, commits.collect())
}

/// One page of the retained messages that match an MQTT filter; for the home node of MQTT.
#[derive(Serialize, Deserialize)]
pub(super) struct RetainedTopics {
    pub(super) filter: String,
    pub(super) after: String,
}

impl Question for RetainedTopics {
    const ID: u16 = 143;
    type Answer = Vec<Retained>;

    async fn answer(self, shard: &Rc<Shard>) -> Vec<Retained> {
        let listed = daemon_mqtt_storage::state::retained::list_retained(
            shard,
            &self.filter,
            &self.after,
            ROWS_MAX + 1,
        );
        let retained = listed.await.into_iter().map(|one| Retained {
            topic: one.topic.to_string(),
            offset: one.offset,
            content: one.cached.map(|stored| {
                (
                    stored.timestamp_ms,
                    Excerpt::of(&stored.message.payload, RETAINED_PREVIEW_BYTES),
                )
            }),
        });
        retained.collect()
    }
}

/// The mirrors of a node as JSON, with only the partitions that fit a page.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Mirrors;

impl Question for Mirrors {
    const ID: u16 = 144;
    type Answer = String;

    async fn answer(self, shard: &Rc<Shard>) -> String {
        let mirrors = daemon_mirror::report::of_node_within(shard, ROWS_MAX).await;
        serde_json::Value::from(mirrors).to_string()
    }
}

/// The rates at which records arrive at a node.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Rates;

impl Question for Rates {
    const ID: u16 = 145;
    type Answer = Intake;

    async fn answer(self, _shard: &Rc<Shard>) -> Intake {
        history().intake()
    }
}

/// The checks of a node's own machine, as the JSON of `sluice status`.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct NodeChecks;

impl Question for NodeChecks {
    const ID: u16 = 146;
    type Answer = Option<String>;

    async fn answer(self, _shard: &Rc<Shard>) -> Option<String> {
        serde_json::to_string(&verdict::ask(Scope::Node, NODE_TIMEOUT).await?).ok()
    }
}

/// A node's part of the plots that cover all nodes.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Shares {
    pub(super) is_day: bool,
}

impl Question for Shares {
    const ID: u16 = 147;
    type Answer = Vec<Share>;

    async fn answer(self, _shard: &Rc<Shard>) -> Vec<Share> {
        handle_visit();
        history().shares(self.is_day)
    }
}
