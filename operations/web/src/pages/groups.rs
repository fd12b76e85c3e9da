//! Consumer groups and their lag.

use kafka_lite::order::StableSort;
use maud::html;
use serde::{Deserialize, Serialize};

use super::{Context, REFRESH_SECONDS, badge, cell, empty, figure, table};
use crate::display::shortened;
use crate::limits::ROWS_MAX;
use crate::query::link;
use crate::units::{age, count, records_noun};

/// A group as its coordinator knows it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Group {
    /// Its id.
    pub name: String,
    /// Such as `Stable`.
    pub state: String,
    /// The number of its members.
    pub member_count: usize,
    /// Client id and address of the first members; only on the page of one group.
    pub members: Vec<(String, String)>,
    /// The committed offsets of each topic.
    pub topics: Vec<(String, Vec<Commit>)>,
    /// Some offsets were left out, so the lag is unknown.
    pub is_partial: bool,
}

/// The committed offset of one partition.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Commit {
    /// The partition.
    pub partition: i32,
    /// The next offset to read.
    pub offset: i64,
    /// When it was committed.
    pub time_ms: i64,
    /// The high watermark; `None` if the leader did not respond.
    pub end: Option<i64>,
}

impl Commit {
    fn lag(&self) -> Option<i64> {
        Some(self.end?.saturating_sub(self.offset.max(0)).max(0))
    }
}

impl Group {
    fn commits(&self) -> impl Iterator<Item = (&str, &Commit)> {
        let topics = self.topics.iter();
        topics.flat_map(|(topic, commits)| commits.iter().map(move |one| (topic.as_str(), one)))
    }

    fn lag(&self) -> Option<i64> {
        let total: Option<i64> = self.commits().map(|(_, commit)| commit.lag()).sum();
        total.filter(|_| !self.is_partial)
    }

    fn last_commit(&self, now_ms: i64) -> String {
        let newest = self.commits().map(|(_, commit)| commit.time_ms).max();
        newest.map_or_else(|| "never".to_owned(), |time_ms| age(now_ms, time_ms))
    }
}

/// The list. `next` is the name after which the next page starts.
#[must_use]
pub fn list(context: &Context, groups: &[Group], next: Option<&str>) -> String {
    let rows = html! {
        @for group in groups {
            tr {
                td.name { a href=(link("/ui/group", &[("group", &group.name)])) { (shortened(&group.name)) } }
                (cell(group.lag()))
                td { (badge(&group.state)) }
                td.number { (group.member_count) }
                td.number { (group.topics.len()) }
                td { (group.last_commit(context.now_ms)) }
            }
        }
    };
    let content = html! {
        div.heading { h1 { "Consumer groups" } (context.filter("Part of a group's name", "Name contains")) }
        div #groups data-live {
            @if groups.is_empty() {
                (empty("No consumer groups", &html! { "A group appears when a Kafka consumer joins it or commits an offset." }))
            } @else {
                (table(&["Group", "#Lag", "State", "#Members", "#Topics", "Last commit"], &rows))
            }
            (context.pager("/ui/groups", next))
        }
    };
    context.page("Groups", "Consumer groups", REFRESH_SECONDS, &content)
}

/// One group, with the partitions that lag most.
#[must_use]
pub fn detail(context: &Context, group: &Group) -> String {
    let mut commits = Vec::from_iter(group.commits());
    commits.stable_sort_by_key(|(_, commit)| std::cmp::Reverse(commit.lag()));
    let rows = html! {
        @for (topic, commit) in commits.iter().take(ROWS_MAX) {
            tr {
                td.name { (context.topic_link(topic)) }
                td.number { (commit.partition) }
                (cell(commit.lag())) (cell(Some(commit.offset))) (cell(commit.end))
                td { (age(context.now_ms, commit.time_ms)) }
            }
        }
    };
    let content = html! {
        div #group data-live {
            div.heading { h1 { (shortened(&group.name)) " " (badge(&group.state)) } }
            dl.figures.cards {
                (figure("Lag", &group.lag().map_or_else(|| "–".to_owned(), count), records_noun(group.lag())))
                (figure("Members", &group.member_count.to_string(), ""))
                (figure("Last commit", &group.last_commit(context.now_ms), ""))
            }
            h2 { "Offsets" }
            (table(&["Topic", "#Partition", "#Lag", "#Committed", "#End", "Last commit"], &rows))
            @if commits.len() > ROWS_MAX {
                p.note { "The " (ROWS_MAX) " of " (commits.len()) " partitions with the most lag." }
            }
            @if !group.members.is_empty() {
                h2 { "Members" }
                (table(&["Client id", "Address"], &html! {
                    @for (client, address) in &group.members {
                        tr { td.name { (shortened(client)) } td { (address) } }
                    }
                }))
            }
        }
    };
    context.page("Groups", &group.name, REFRESH_SECONDS, &content)
}
