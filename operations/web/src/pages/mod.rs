//! The HTML of each page, from the facts that the daemon has gathered.
//!
//! Invariants        1. only the SVG of a plot and markup that is escaped already are inserted
//!                      without escaping.
//!                   2. names travel in query parameters, never in paths or element ids.
//!                   3. the script replaces only elements with `data-live`, so a form that is being
//!                      filled in stays outside of them, or in a `details` that is open.

pub mod access;
pub mod clients;
pub mod cluster;
pub mod doctor;
pub mod download;
mod field_plot;
pub mod fleet;
mod flows;
pub mod groups;
mod links;
pub mod losses;
pub mod mirrors;
pub mod mqtt;
pub mod mqtt_topics;
pub mod overview;
pub mod record_forms;
pub mod records;
pub mod retained;
pub mod topics;
pub mod transforms;

use std::sync::Arc;

use health::Finding;
use kafka_lite::order::StableSort;
use maud::{DOCTYPE, Html, html};
use serde_json::Value;

use self::links::DOCTOR_PATH;
pub use self::links::Rights;
use crate::display::shortened;
use crate::guard::Exposure;
use crate::query::{Query, link};
use crate::units;

/// The name and path of each tab, and the feature without which it is hidden.
const SECTIONS: [(&str, &str, Option<Feature>); 10] = [
    ("Overview", "/", None),
    ("Topics", "/ui/topics", None),
    ("Groups", "/ui/groups", Some(Feature::Groups)),
    ("MQTT", mqtt_topics::PATH, Some(Feature::Mqtt)),
    ("Mirrors", "/ui/mirrors", Some(Feature::Mirrors)),
    ("Transforms", "/ui/transforms", Some(Feature::Transforms)),
    ("Losses", "/ui/losses", Some(Feature::Losses)),
    ("Cluster", "/ui/cluster", Some(Feature::Cluster)),
    ("Access", "/ui/users", Some(Feature::Access)),
    ("Doctor", DOCTOR_PATH, None),
];

/// What a site may not use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// Consumer groups.
    Groups,
    /// MQTT listeners or bridges.
    Mqtt,
    /// Mirrors.
    Mirrors,
    /// Transforms.
    Transforms,
    /// The list of losses.
    Losses,
    /// More than one node.
    Cluster,
    /// Users and logins.
    Access,
}

/// Seconds between two updates of most pages.
const REFRESH_SECONDS: u32 = 5;

/// What every page knows about its request.
#[derive(Clone, Debug, Default)]
pub struct Context {
    /// The name of the machine.
    pub host: String,
    /// The id of this node, if it is in a cluster.
    pub node: Option<i32>,
    /// The wall clock.
    pub now_ms: i64,
    /// The gateway's corrected time, from which the time ranges of records count.
    pub corrected_now_ms: i64,
    /// The parameters of the URL.
    pub query: Query,
    /// Whether the listener and the user's rights allow actions.
    pub may_act: bool,
    /// Whether the listener has no login, and so shows no contents of records and no users.
    pub is_open: bool,
    /// Who can use the listener; `None` for pages that have no actions.
    pub exposure: Option<Exposure>,
    /// The name and the URL of this node's admin listener with a login, if it has one.
    pub login_listener: Option<(String, String)>,
    /// What may be linked; with `None`, no page that needs a right.
    pub rights: Option<Arc<dyn Rights>>,
    /// Whether other machines can make changes through it.
    pub allows_remote_changes: bool,
    /// The features whose tabs are hidden.
    pub unused: Vec<Feature>,
    /// Nodes that did not respond, so that the page lacks their part.
    pub silent_nodes: Vec<i32>,
}

impl Context {
    /// A whole page. With `refresh_seconds` of 0 it is not updated.
    fn page(&self, section: &str, title: &str, refresh_seconds: u32, content: &Html) -> String {
        let page = html! {
            (DOCTYPE)
            html lang="en" {
                (head(&format!("{} · {}", shortened(title), self.host)))
                body data-refresh=(refresh_seconds) {
                    a.skip href="#main" { "Skip to the content" }
                    (self.header(section))
                    p #offline .banner.failed role="alert" hidden {}
                    main #main {
                        div #silent data-live {
                            @for node in &self.silent_nodes {
                                p.banner.warning {
                                    "Node " (node) " did not respond, so its part is missing here."
                                }
                            }
                        }
                        (content)
                    }
                    p #result role="status" {}
                    footer {
                        "Sluice " (env!("CARGO_PKG_VERSION")) " · times are in " span.zone { "UTC" } " · "
                        a href="/metrics" { "metrics" }
                        @if self.is_open && self.allows_remote_changes {
                            " · anyone who reaches this port can change this gateway without a login, unless you set "
                            code { "admin.remote.changes = false" }
                        } @else if self.is_open {
                            " · read-only: other machines cannot make changes through this port"
                        }
                        @if let Some(exposure) = self.exposure.filter(|_| !self.may_act) {
                            " · actions are hidden: " (self.how_to_act(exposure))
                        }
                    }
                }
            }
        };
        page.into_string()
    }

    fn how_to_act(&self, exposure: Exposure) -> Html {
        html! {
            @if exposure == Exposure::Authenticated {
                "they need alter on the cluster"
            } @else {
                "run " code { "sudo sluice" } " on the gateway, or "
                @if let Some((name, url)) = &self.login_listener {
                    "log in at the listener “" (name) "”, " code { (url) }
                } @else {
                    "add a listener with a login, as in the manual's guide “Give technicians the web page”"
                }
            }
        }
    }

    /// The name and path of each tab in use, and of the current one.
    fn tabs(&self, current: &str) -> Vec<(&'static str, &'static str)> {
        let mut tabs = Vec::new();
        for (name, path, feature) in SECTIONS {
            let is_unused = feature.is_some_and(|feature| self.unused.contains(&feature));
            let is_refused = (path == DOCTOR_PATH && self.doctor_path().is_none())
                || (feature == Some(Feature::Access) && self.is_open);
            if name != current && (is_unused || is_refused) {
                continue;
            }
            // A listener without a login shows no topic tree.
            match self.is_open && feature == Some(Feature::Mqtt) {
                true => tabs.push((name, "/ui/mqtt")),
                false => tabs.push((name, path)),
            }
        }
        tabs
    }

    fn header(&self, section: &str) -> Html {
        html! {
            header {
                a.brand href="/" {
                    img src="/ui/icon.svg" alt="" width="24" height="24";
                    b { "Sluice" }
                    span { (self.host) @if let Some(node) = self.node { " · node " (node) } }
                }
                nav aria-label="Sections" {
                    @for (name, path) in self.tabs(section) {
                        a href=(path) aria-current=[(name == section).then_some("page")] { (name) }
                    }
                }
                button #live type="button" title="Pause or resume updates" hidden { "Live" }
            }
        }
    }

    /// A button that posts to `/ui/actions/ACTION`, if the user may.
    fn action(&self, label: &str, action: &str, parameters: &[(&str, &str)]) -> Html {
        html! {
            @if self.may_act {
                form.action method="post" action=(link(&format!("/ui/actions/{action}"), parameters)) {
                    button { (label) }
                }
            }
        }
    }

    /// A form with one field that narrows a list.
    fn filter(&self, label: &str, example: &str) -> Html {
        html! {
            form.fields role="search" autocomplete="off" {
                input type="search" name="filter" value=(self.query.text("filter"))
                    aria-label=(label) placeholder=(example);
                button { "Filter" }
            }
        }
    }

    /// Links to the first and the next page of a list.
    fn pager(&self, path: &str, next: Option<&str>) -> Html {
        html! {
            p.pager {
                @if self.query.get("after").is_some() {
                    a href=(self.query.link(path, &[("after", "")])) { "First page" }
                }
                @if let Some(next) = next {
                    a href=(self.query.link(path, &[("after", next)])) { "Next page" }
                }
            }
        }
    }

    /// The page for a request that cannot be served.
    #[must_use]
    pub fn error(&self, title: &str, reason: &str) -> String {
        let content = html! { h1 { (title) } p.banner.warning { (shortened(reason.trim())) } };
        self.page("", title, 0, &content)
    }
}

fn head(title: &str) -> Html {
    html! {
        head {
            meta charset="utf-8";
            meta name="viewport" content="width=device-width, initial-scale=1";
            meta name="color-scheme" content="light dark";
            title { (title) " · Sluice" }
            link rel="icon" href="/ui/icon.svg";
            link rel="stylesheet" href="/ui/style.css";
            script type="module" src="/ui/live.js" {}
        }
    }
}

/// A table whose rows become cards on a narrow screen. A title that starts with `#` is of numbers.
fn table(titles: &[&str], rows: &Html) -> Html {
    let headings = html! {
        @for title in titles {
            th.number[title.starts_with('#')] scope="col" { (title.trim_start_matches('#')) }
        }
    };
    table_with_headings(titles, &headings, rows)
}

/// As [`table`], with a `th` for each title in `headings`.
fn table_with_headings(titles: &[&str], headings: &Html, rows: &Html) -> Html {
    html! {
        div.table tabindex="0" {
            table {
                thead { tr { (headings) } }
                tbody { (labelled(titles, rows)) }
            }
        }
    }
}

/// Gives each cell the title of its column, which a narrow screen shows beside it. Text is escaped,
/// so `<td` only occurs as a tag. Every row has a cell for each title.
fn labelled(titles: &[&str], rows: &Html) -> Html {
    let rows = rows.clone().into_string();
    let mut pieces = rows.split("<td");
    let mut labelled = pieces.next().unwrap_or_default().to_owned();
    for (piece, title) in pieces.zip(titles.iter().cycle()) {
        let title = html! { (title.trim_start_matches('#')) }.into_string();
        labelled.extend(["<td data-title=\"", &title, "\"", piece]);
    }
    Html::from_already_escaped(labelled)
}

/// A cell with a number, or a dash if it is unknown.
fn cell<T: Into<i128>>(number: Option<T>) -> Html {
    html! { td.number { (number.map_or_else(|| "–".to_owned(), units::count)) } }
}

/// A time in UTC, which the script shows in the browser's time zone. `pattern` is a start of
/// [`units::FULL_TIME`].
fn local_time(time_ms: i64, pattern: &str) -> Html {
    let instant = units::time(time_ms, "%Y-%m-%dT%H:%M:%S%.3fZ");
    html! { time datetime=(instant) { (units::time(time_ms, pattern)) } }
}

/// A field for a time in UTC. The script converts it to the browser's time zone, and back.
fn time_field(label: &str, name: &str, time_ms: Option<i64>) -> Html {
    // A record without a timestamp has -1, which only an open range includes.
    let time_ms = time_ms.filter(|time_ms| *time_ms >= 0);
    let value = time_ms.map(|time_ms| units::time(time_ms, "%Y-%m-%dT%H:%M:%S"));
    html! {
        label.wide {
            span { (label) " (" span.zone { "UTC" } ")" }
            input type="datetime-local" step="1" name=(name) value=[value];
        }
    }
}

/// A labelled figure.
fn figure(label: &str, value: &str, remark: &str) -> Html {
    html! { div { dt { (label) } dd { b { (value) } small { (remark) } } } }
}

/// A state as a word with a colour.
fn badge(state: &str) -> Html {
    let colour = match state {
        "ok" | "up" | "running" | "Stable" | "in sync" | "connected" | "allow" => "ok",
        "failed" | "down" | "stalled" | "no leader" | "deny" | "silent" | "error" | "refused" => {
            "failed"
        }
        "idle" | "skipped" | "note" | "Empty" | "unknown" | "superseded" => "plain",
        _ => "warning",
    };
    html! { span class={ "badge " (colour) } { (state) } }
}

fn empty(title: &str, hint: &Html) -> Html {
    html! { div.empty { b { (title) } p { (hint) } } }
}

/// The worst first.
fn findings(context: &Context, findings: &[Finding]) -> Html {
    findings_with(findings, |text| context.prose(text))
}

/// As [`findings`], with a function that marks up their texts.
fn findings_with(findings: &[Finding], prose: impl Fn(&str) -> Html) -> Html {
    let mut sorted = Vec::from_iter(findings);
    sorted.stable_sort_by_key(|one| std::cmp::Reverse((one.status, one.is_note())));
    html! {
        ul.findings {
            @for one in sorted {
                li {
                    (badge(if one.is_note() { "note" } else { one.status.word() }))
                    b { (one.name) }
                    span {
                        (prose(&one.detail))
                        @if let Some(advice) = &one.advice { small { "→ " (prose(advice)) } }
                    }
                }
            }
        }
    }
}

/// The text for a value that a node may not have reported.
fn or_unknown(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "unknown".to_owned(), |value| value.to_string())
}

/// Fields of the JSON that the other admin routes return.
trait Fields {
    fn text(&self, name: &str) -> &str;
    fn number(&self, name: &str) -> Option<u64>;
    fn items(&self, name: &str) -> &[Value];
    fn is(&self, name: &str) -> bool;
    fn cell(&self, name: &str) -> Html;

    fn count(&self, name: &str) -> String {
        or_unknown(self.number(name).map(units::count))
    }

    fn bytes(&self, name: &str) -> String {
        or_unknown(self.number(name).map(|size| units::bytes(size as f64)))
    }
}

impl Fields for Value {
    fn text(&self, name: &str) -> &str {
        self.get(name).and_then(Self::as_str).unwrap_or_default()
    }

    fn number(&self, name: &str) -> Option<u64> {
        self.get(name).and_then(Self::as_u64)
    }

    fn items(&self, name: &str) -> &[Value] {
        self.get(name)
            .and_then(Self::as_array)
            .map_or(&[], Vec::as_slice)
    }

    fn is(&self, name: &str) -> bool {
        self.get(name) == Some(&Self::Bool(true))
    }

    fn cell(&self, name: &str) -> Html {
        cell(self.get(name).and_then(Self::as_i64))
    }
}
