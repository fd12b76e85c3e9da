//! The list of topics, and the partitions and settings of one.

use maud::{Html, html};
use serde::{Deserialize, Serialize};

use super::{Context, REFRESH_SECONDS, badge, cell, empty, records, table};
use crate::query::link;
use crate::units::{age, bytes, setting};

pub(super) const DETAIL_PATH: &str = "/ui/topic";

/// What the leader of a partition knows about it.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Extent {
    /// The log start offset.
    pub start: i64,
    /// The high watermark.
    pub end: i64,
    /// The size of the log.
    pub bytes: u64,
    /// When it last appended; `None` if it has not since its start.
    pub newest_ms: Option<i64>,
}

/// A topic in the list.
#[derive(Clone, Debug, Default)]
pub struct TopicRow {
    /// Its name.
    pub name: String,
    /// The number of its partitions.
    pub partitions: usize,
    /// The replicas of its first partition.
    pub replicas: usize,
    /// Of the partitions whose leaders responded.
    pub extents: Vec<Extent>,
}

/// A partition in the page of its topic.
#[derive(Clone, Debug, Default)]
pub struct PartitionRow {
    /// Its number.
    pub index: i32,
    /// The node that leads it.
    pub leader: Option<i32>,
    /// The nodes that should have it.
    pub replicas: Vec<i32>,
    /// Those that are in sync.
    pub in_sync: Vec<i32>,
    /// `None` if the leader did not respond.
    pub extent: Option<Extent>,
}

/// A setting of a topic.
#[derive(Clone, Debug)]
pub struct Setting {
    /// Its key.
    pub name: &'static str,
    /// The value in force.
    pub value: String,
    /// Whether it is set on the topic itself.
    pub is_own: bool,
}

impl TopicRow {
    /// The number of its records, unless it is compacted.
    pub(super) fn offsets(&self) -> i64 {
        self.extents.iter().map(|one| one.end - one.start).sum()
    }
}

fn topics_table(context: &Context, topics: &[TopicRow]) -> Html {
    let rows = html! {
        @for topic in topics {
            @let extents = || topic.extents.iter();
            @let newest = extents().filter_map(|one| one.newest_ms).max();
            tr {
                td.name { (context.topic_link(&topic.name)) }
                td { (newest.map_or_else(|| "–".to_owned(), |time| age(context.now_ms, time))) }
                (cell(Some(topic.offsets())))
                td.number { (bytes(extents().map(|one| one.bytes as f64).fold(0.0, |a, b| a + b))) }
                td.number {
                    @if topic.extents.len() < topic.partitions { (badge("no leader")) " " }
                    a href=(link(DETAIL_PATH, &[("topic", &topic.name)])) { (topic.partitions) }
                }
                td.number { (topic.replicas) }
            }
        }
    };
    let titles = [
        "Topic",
        "Last arrival",
        "#Offsets",
        "#Size",
        "#Partitions",
        "#Replicas",
    ];
    table(&titles, &rows)
}

/// One page of the list, with the broker's own topics folded below it. `next` is the name after
/// which the next page starts.
#[must_use]
pub fn list(
    context: &Context,
    topics: &[TopicRow],
    next: Option<&str>,
    internal: &[TopicRow],
) -> String {
    let is_filtered = context.query.get("filter").is_some();
    let content = html! {
        div.heading { h1 { "Topics" } (context.filter("Part of a topic's name", "Name contains")) }
        div #topics data-live {
            @if !topics.is_empty() {
                (topics_table(context, topics))
            } @else if !is_filtered {
                (empty("No topics yet", &html! {
                    "Publish an MQTT message, or run " code { "echo hello | sluice produce greetings" }
                }))
            } @else if internal.is_empty() {
                (empty("No topic matches", &html! { "Try a shorter filter." }))
            }
            (context.pager("/ui/topics", next))
        }
        @if !internal.is_empty() {
            details.folded open[is_filtered && topics.is_empty()] {
                summary { "Internal topics (" (internal.len()) ")" }
                div #internal data-live { (topics_table(context, internal)) }
            }
        }
    };
    context.page("Topics", "Topics", REFRESH_SECONDS, &content)
}

/// The title of a topic's pages, with the links between them.
pub(super) fn heading(context: &Context, title: &str, current: &str) -> Html {
    let topic = context.query.text("topic");
    let tabs = [
        ("Records", records::PATH),
        ("Partitions and settings", DETAIL_PATH),
    ];
    let is_offered = |path: &str| path == current || path == DETAIL_PATH || context.may_read(topic);
    html! {
        div.heading {
            div {
                h1 { (crate::display::shortened(title)) }
                @if title != topic { small { "in topic " (topic) } }
            }
            nav.tabs aria-label="Topic" {
                @for (name, path) in tabs.into_iter().filter(|(_, path)| is_offered(path)) {
                    a href=(link(path, &[("topic", topic)]))
                        aria-current=[(path == current).then_some("page")] { (name) }
                }
            }
        }
    }
}

/// One topic. `settings` is `None` if the user may not see them.
#[must_use]
pub fn detail(
    context: &Context,
    partitions: &[PartitionRow],
    next: Option<&str>,
    settings: Option<&[Setting]>,
) -> String {
    let topic = context.query.text("topic");
    let nodes = |nodes: &[i32]| Vec::from_iter(nodes.iter().map(i32::to_string)).join(", ");
    let rows = html! {
        @for one in partitions {
            @let index = one.index.to_string();
            @let is_in_sync = one.replicas.iter().all(|node| one.in_sync.contains(node));
            tr {
                td {
                    @if context.may_read(topic) {
                        a href=(link(records::PATH, &[("topic", topic), ("partition", &index)])) { (index) }
                    } @else { (index) }
                }
                td {
                    @if let Some(node) = one.leader { "node " (node) } @else { (badge("no leader")) }
                }
                td { (nodes(&one.replicas)) }
                td { (nodes(&one.in_sync)) @if !is_in_sync { " " (badge("under-replicated")) } }
                (cell(one.extent.map(|extent| extent.start)))
                (cell(one.extent.map(|extent| extent.end)))
                td.number { @if let Some(extent) = one.extent { (bytes(extent.bytes as f64)) } }
            }
        }
    };
    let content = html! {
        (heading(context, topic, DETAIL_PATH))
        div #partitions data-live {
            (table(&["Partition", "Leader", "Replicas", "In sync", "#Start", "#End", "#Size"], &rows))
            (context.pager(DETAIL_PATH, next))
            h2 { "Settings" }
            @if let Some(settings) = settings {
                (table(&["Key", "Value", "Set on"], &html! {
                    @for one in settings {
                        tr {
                            td { (one.name) }
                            td {
                                @if let Some(text) = setting(one.name, &one.value) {
                                    span title=(one.value) { (text) }
                                } @else {
                                    code { (one.value) }
                                }
                            }
                            td { @if one.is_own { b { "this topic" } } @else { "broker" } }
                        }
                    }
                }))
            } @else {
                p.note { "The settings need the right describe-configs on this topic." }
            }
        }
    };
    context.page("Topics", topic, REFRESH_SECONDS, &content)
}
