//! The facts of the pages that list things, reduced to what the user may see.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use daemon_config::{Config, HostPort};
use daemon_mirror::report;
use daemon_node::route;
use daemon_node::shard::Shard;
use daemon_transform::{manage, status};
use kafka_lite::catalog::is_internal;
use kafka_lite::order::{CollectByInsert, StableSort};
use mirror_policy::topic_names::DEAD_LETTER_SUFFIX;
use security::access::{Access, Resource};
use security::acl::Operation;
use serde_json::Value;
use web::guard::OPEN_LISTENER;
use web::limits::ROWS_MAX;
use web::natural_order;
use web::pages;
use web::pages::cluster::KafkaAddress;
use web::pages::groups::Group;
use web::pages::topics::{Extent, PartitionRow, Setting, TopicRow};
use web::query::TextSearch;

use super::logins::{self, RefusedLogins};
use super::questions::{Asker, Extents, Groups, Mirrors, StableEnds};
use super::{Refusal, Visit, clients, invalid, not_found, unavailable};

/// Cuts a list to one page, and returns the name after which the next one starts.
pub(super) fn paginate<T>(rows: &mut Vec<T>, name: impl Fn(&T) -> String) -> Option<String> {
    let has_more = rows.len() > ROWS_MAX;
    rows.truncate(ROWS_MAX);
    rows.last().filter(|_| has_more).map(name)
}

async fn extents(asker: &Asker, question: Extents) -> BTreeMap<(usize, i32), Extent> {
    let answers = asker.ask_all(question).await;
    answers
        .into_iter()
        .flat_map(|(_, extents)| extents)
        .collect_by_insert()
}

/// The last stable offsets of all partitions of these topics, by topic position and partition.
/// Those whose leader does not respond are missing.
pub(crate) async fn partition_ends(
    shard: Rc<Shard>,
    topics: &[String],
) -> BTreeMap<(usize, i32), i64> {
    stable_ends(&Asker::new(shard, Vec::new()), topics).await
}

async fn stable_ends(asker: &Asker, topics: &[String]) -> BTreeMap<(usize, i32), i64> {
    let wanted = topics.iter().map(|name| (name.clone(), 0..i32::MAX));
    let question = Extents(wanted.collect());
    let answers = asker.ask_all(question.clone()).await;
    let mut ends = BTreeMap::new();
    for (key, extent) in answers.into_iter().flat_map(|(_, extents)| extents) {
        // A deposed leader may answer too.
        let end = ends.entry(key).or_insert(extent.end);
        *end = extent.end.max(*end);
    }
    let held_back = asker.ask_all(StableEnds(question)).await;
    ends.extend(held_back.into_iter().flat_map(|(_, ends)| ends));
    ends
}

/// One page of topics and one more.
async fn topic_rows(
    asker: Rc<Asker>,
    access: Access,
    after: String,
    is_wanted: impl Fn(&str) -> bool,
) -> Vec<TopicRow> {
    let catalog = asker.shard.catalog();
    let all = catalog.topics();
    let mut topics = Vec::from_iter(all.filter(|topic| {
        is_wanted(&topic.name) && natural_order::compare(&topic.name, &after).is_gt()
    }));
    topics.stable_sort_by(|left, right| natural_order::compare(&left.name, &right.name));
    let visible = topics
        .into_iter()
        .filter(|one| access.allows(Operation::Describe, Resource::topic(&one.name)));
    let mut rows = Vec::from_iter(visible.take(ROWS_MAX + 1).map(|topic| TopicRow {
        name: topic.name.to_string(),
        partitions: topic.partitions.len(),
        replicas: topic.partition(0).map_or(0, |first| first.replicas.len()),
        extents: Vec::new(),
    }));
    let wanted = rows
        .iter()
        .map(|row| (row.name.clone(), 0..i32::MAX))
        .collect();
    for ((number, _), extent) in extents(&asker, Extents(wanted)).await {
        if let Some(row) = rows.get_mut(number) {
            row.extents.push(extent);
        }
    }
    rows
}

pub(super) async fn topics(visit: &mut Visit) -> Result<String, Refusal> {
    let [filter, after] = ["filter", "after"].map(|name| visit.context.query.text(name).to_owned());
    let access = visit.caller.access().clone();
    let search = TextSearch::new(&filter);
    let found = visit.gather(move |asker| async move {
        let is_own = |name: &str| search.finds(&[name]) && is_internal(name);
        let own = topic_rows(Rc::clone(&asker), access.clone(), String::new(), is_own).await;
        let is_other = |name: &str| search.finds(&[name]) && !is_internal(name);
        (topic_rows(asker, access, after, is_other).await, own)
    });
    let (mut rows, internal) = found.await?;
    let next = paginate(&mut rows, |row| row.name.clone());
    Ok(pages::topics::list(
        &visit.context,
        &rows,
        next.as_deref(),
        &internal,
    ))
}

pub(super) async fn topic(visit: &mut Visit) -> Result<String, Refusal> {
    let name = visit.topic(Operation::Describe)?;
    let after = visit
        .context
        .query
        .number::<i32>("after")
        .map_err(invalid)?;
    let first = after.map_or(0, |after| after.saturating_add(1));
    let shows_settings = visit
        .caller
        .access()
        .allows(Operation::DescribeConfigs, Resource::topic(&name));
    let (mut rows, settings) = visit
        .gather(move |asker| describe_topic(asker, name, first))
        .await??;
    let next = paginate(&mut rows, |row| row.index.to_string());
    let settings = shows_settings.then_some(settings.as_slice());
    Ok(pages::topics::detail(
        &visit.context,
        &rows,
        next.as_deref(),
        settings,
    ))
}

async fn describe_topic(
    asker: Rc<Asker>,
    name: String,
    first: i32,
) -> Result<(Vec<PartitionRow>, Vec<Setting>), Refusal> {
    let (shard, catalog) = (&asker.shard, asker.shard.catalog());
    let topic = catalog
        .topic(&name)
        .ok_or_else(|| not_found("topic", &name))?;
    let wanted = first..first.saturating_add(i32::try_from(ROWS_MAX + 1).unwrap_or(i32::MAX));
    let extents = extents(&asker, Extents(vec![(name.clone(), wanted.clone())])).await;
    let rows = wanted.filter_map(|index| {
        let leader = route::leader(shard, topic, index);
        Some(PartitionRow {
            index,
            replicas: topic
                .partition(index)?
                .replicas
                .iter()
                .map(|one| one.node_id)
                .collect(),
            leader: leader.as_ref().map(|leader| leader.node),
            in_sync: leader.map(|leader| leader.in_sync).unwrap_or_default(),
            extent: extents.get(&(0, index)).copied(),
        })
    });
    let rows = rows.collect();
    let layers = catalog.layers(shard.node_id(), shard.static_configs());
    let described = layers.describe_topic(&topic.configs, None).into_iter();
    let mut settings = Vec::from_iter(described.map(|one| Setting {
        is_own: topic.configs.contains_key(one.name),
        name: one.name,
        value: one.value.unwrap_or_default(),
    }));
    settings.stable_sort_by_key(|one| (!one.is_own, one.name));
    Ok((rows, settings))
}

/// The groups that the user may describe, with the end offsets of their partitions, and the name
/// after which the next page starts. Whoever may describe the cluster may list all names.
async fn find_groups(
    asker: Rc<Asker>,
    access: Access,
    question: Groups,
) -> (Vec<Group>, Option<String>) {
    let answers = asker.ask_all(question).await;
    let mut groups = Vec::from_iter(answers.into_iter().flat_map(|(_, groups)| groups));
    groups.stable_sort_by(|one, other| one.name.cmp(&other.name));
    let next = paginate(&mut groups, |group| group.name.clone());
    groups.stable_sort_by(|left, right| natural_order::compare(&left.name, &right.name));
    groups.retain(|group| access.allows(Operation::Describe, Resource::group(&group.name)));
    let mut names: Vec<String> = Vec::new();
    for group in &mut groups {
        group
            .topics
            .retain(|(topic, _)| access.allows(Operation::Describe, Resource::topic(topic)));
        names.extend(group.topics.iter().map(|(topic, _)| topic.clone()));
    }
    names.sort_unstable();
    names.dedup();
    let ends = stable_ends(&asker, &names).await;
    for (topic, commits) in groups.iter_mut().flat_map(|group| &mut group.topics) {
        let number = names.binary_search(topic).unwrap_or(usize::MAX);
        for commit in commits {
            commit.end = ends.get(&(number, commit.partition)).copied();
        }
    }
    (groups, next)
}

pub(super) async fn groups(visit: &mut Visit) -> Result<String, Refusal> {
    let [filter, after] = ["filter", "after"].map(|name| visit.context.query.text(name).to_owned());
    let (access, question) = (
        visit.caller.access().clone(),
        Groups::Page { filter, after },
    );
    let (groups, next) = visit
        .gather(move |asker| find_groups(asker, access, question))
        .await?;
    Ok(pages::groups::list(
        &visit.context,
        &groups,
        next.as_deref(),
    ))
}

pub(super) async fn group(visit: &mut Visit) -> Result<String, Refusal> {
    let name = visit.context.query.text("group").to_owned();
    visit
        .caller
        .require(Operation::Describe, Resource::group(&name))?;
    let (access, question) = (visit.caller.access().clone(), Groups::Named(name.clone()));
    let (groups, _) = visit
        .gather(move |asker| find_groups(asker, access, question))
        .await?;
    let group = groups.first().ok_or_else(|| not_found("group", &name))?;
    Ok(pages::groups::detail(&visit.context, group))
}

pub(super) async fn mqtt(visit: &mut Visit) -> Result<String, Refusal> {
    let retained = super::retained::list(visit).await?;
    let status = crate::mqtt::report(&visit.admin)
        .await
        .map_err(unavailable)?;
    let clients = clients::search(visit, &status).await?;
    let search = TextSearch::new(visit.context.query.text("client"));
    let refused = logins::find_refused(visit, RefusedLogins::Matching(search)).await?;
    Ok(pages::mqtt::render(
        &visit.context,
        &status,
        &clients,
        &refused,
        &retained,
        &|topic| super::retained::may_delete(&visit.caller, topic),
    ))
}

pub(super) async fn mqtt_topics(visit: &Visit) -> String {
    let Visit {
        admin,
        caller,
        context,
    } = visit;
    if context.is_open {
        return pages::mqtt_topics::render(context, Err(OPEN_LISTENER));
    }
    let tree = crate::mqtt_topics::tree(Arc::clone(admin), caller, context.query.clone()).await;
    pages::mqtt_topics::render(
        context,
        tree.as_ref().map_err(|(_, reason)| reason.as_str()),
    )
}

/// Each mirror of the cluster as in `GET /mirrors`, with its monthly cap.
pub(super) async fn find_mirrors(asker: Rc<Asker>) -> Vec<(Value, Option<u64>)> {
    let mut nodes = Vec::new();
    for (node, json) in asker.ask_all(Mirrors).await {
        match serde_json::from_str(&json) {
            Ok(mirrors) => nodes.push((node, mirrors)),
            Err(_) => asker.add_silent_node(node),
        }
    }
    let with_cap = |status: Value| {
        let name = status.get("name").and_then(Value::as_str);
        let settings = asker.shard.settings();
        let config = settings
            .mirrors
            .iter()
            .find(|one| Some(one.name.as_str()) == name);
        let cap = config.and_then(|config| config.month_bytes_max);
        (status, cap)
    };
    report::of_cluster(&asker.shard, nodes)
        .into_iter()
        .map(with_cap)
        .collect()
}

fn add_centre(status: &mut Value, settings: &Config) {
    let name = status.get("name").and_then(Value::as_str);
    let mirror = settings
        .mirrors
        .iter()
        .find(|mirror| Some(mirror.name.as_str()) == name);
    if let Some((mirror, fields)) = mirror.zip(status.as_object_mut()) {
        let addresses = mirror.bootstrap_addresses();
        let addresses = Vec::from_iter(addresses.iter().map(HostPort::to_string));
        fields.insert("centre".to_owned(), addresses.join(", ").into());
    }
}

pub(super) async fn mirrors(visit: &mut Visit) -> Result<String, Refusal> {
    let mut mirrors = visit.gather(find_mirrors).await?;
    let access = visit.caller.access().clone();
    if access.allows(Operation::DescribeConfigs, Resource::CLUSTER) {
        for (status, _) in &mut mirrors {
            add_centre(status, &visit.admin.process.settings());
        }
    }
    let letters = visit.gather(move |asker| {
        let is_mirrored = {
            let shard = Rc::clone(&asker.shard);
            move |name: &str| {
                let source = name.strip_suffix(DEAD_LETTER_SUFFIX);
                let is_topic = source.is_some_and(|source| shard.catalog().topic(source).is_some());
                is_topic && !shard.settings().mirrors.is_empty()
            }
        };
        topic_rows(asker, access, String::new(), is_mirrored)
    });
    let letters = letters.await?;
    Ok(pages::mirrors::render(&visit.context, &mirrors, &letters))
}

pub(super) async fn losses(visit: &mut Visit) -> Result<String, Refusal> {
    let report = visit.gather(|asker| async move { daemon_node::losses::report(&asker.shard) });
    let (mut report, access) = (report.await?, visit.caller.access());
    let is_visible = |topic: &str| access.allows(Operation::Describe, Resource::topic(topic));
    report
        .losses
        .retain(|row| row.topic.as_deref().is_none_or(is_visible));
    Ok(pages::losses::render(&visit.context, &report))
}

pub(super) async fn find_transforms(asker: Rc<Asker>) -> Value {
    status::list(&asker.shard).await
}

pub(super) async fn transforms(visit: &mut Visit) -> Result<String, Refusal> {
    let status = visit.gather(find_transforms).await?;
    note_silent_nodes(visit, &status);
    Ok(pages::transforms::list(&visit.context, &status))
}

/// A module may log the records that it reads.
pub(super) async fn logs(visit: &mut Visit) -> Result<String, Refusal> {
    let name = visit.context.query.text("name").to_owned();
    let wanted = name.clone();
    let found = visit.gather(move |asker| async move { manage::find(&asker.shard, &wanted).ok() });
    let deployment = found.await?.ok_or_else(|| not_found("transform", &name))?;
    visit.require_contents(&deployment.definition.input_topic)?;
    let logs = visit
        .gather(move |asker| async move { status::logs(&asker.shard, name).await })
        .await?;
    note_silent_nodes(visit, &logs);
    Ok(pages::transforms::logs(&visit.context, &logs))
}

fn note_silent_nodes(visit: &mut Visit, status: &Value) {
    let nodes = status.get("silent_nodes").cloned().unwrap_or_default();
    visit.context.silent_nodes = serde_json::from_value(nodes).unwrap_or_default();
}

#[expect(clippy::expect_used, reason = "it cannot fail")]
pub(super) async fn find_nodes(asker: Rc<Asker>) -> Value {
    serde_json::to_value(daemon_node::peers::status::report(&asker.shard))
        .expect("its maps have text keys")
}

/// The addresses that the Kafka listeners of all nodes advertise.
async fn find_kafka_addresses(asker: Rc<Asker>) -> Vec<KafkaAddress> {
    let (catalog, mut all) = (asker.shard.catalog(), Vec::new());
    for (node_id, node) in catalog.nodes() {
        let keyed = HostPort {
            host: node.kafka_host.clone(),
            port: node.kafka_port,
        };
        let mut listeners = daemon_access::listener::kafka_addresses(&asker.shard, *node_id);
        // A node whose `kafka.listen` is off registers the address of a `[[listener]]`, or port 0.
        if keyed.port != 0 && listeners.iter().all(|(_, address)| *address != keyed) {
            listeners.push(("kafka.listen".to_owned(), keyed));
        }
        all.extend(
            listeners
                .into_iter()
                .map(|(listener, address)| KafkaAddress {
                    node_id: *node_id,
                    listener,
                    address: address.to_string(),
                    is_loopback: address.is_loopback(),
                }),
        );
    }
    all
}

pub(super) async fn cluster(visit: &mut Visit) -> Result<String, Refusal> {
    let report = visit.gather(find_nodes).await?;
    let addresses = visit.gather(find_kafka_addresses).await?;
    Ok(pages::cluster::render(&visit.context, &report, &addresses))
}
