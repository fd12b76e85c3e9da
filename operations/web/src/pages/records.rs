//! The record browser: search, live tail, one record, and the plot of a field.

use std::collections::BTreeSet;

use maud::{Html, html};

use super::{
    Context, REFRESH_SECONDS, download, empty, field_plot, local_time, table, time_field, topics,
};
use crate::display::{as_text, plain_number, shortened, show, without_terminator};
use crate::limits::{PLOTTED_RECORDS_MAX, PREVIEW_BYTES_MAX, RECORDS_MAX, VALUE_BYTES_MAX};
use crate::query::{Query, link};
use crate::range_plot::RangePlot;
use crate::search::{Excerpt, Filter, Found, Row, Start, Uncommitted, WHOLE_VALUE};
use crate::sparkplug;
use crate::units::{self, FULL_TIME};

pub(super) const PATH: &str = "/ui/records";

/// Seconds between two updates of the live tail.
const TAIL_SECONDS: u32 = 2;

/// Seconds between two updates of a tail that reads far back, as for a key that no record has.
const SLOW_TAIL_SECONDS: u32 = 30;

/// Offsets that a tail may examine and still be updated at the full rate.
const TAIL_OFFSETS_MAX: i64 = 10_000;

/// Numeric fields that are offered for the plot.
const SUGGESTED_FIELDS_MAX: usize = 12;

/// How the outputs of the built-in transform `summary` begin.
const SUMMARY_START: &[u8] = br#"{"interval_ms":"#;

/// The figures of a summary that are offered. All seven would leave no link for a third field.
const SUGGESTED_FIGURES: [&[u8]; 3] = [b".mean", b".min", b".max"];

/// A search as the URL describes it.
#[derive(Clone, Debug)]
pub struct Request {
    /// `None` for all.
    pub partition: Option<i32>,
    /// Where it starts.
    pub start: Start,
    /// What it finds.
    pub filter: Filter,
    /// For the latest records: the partition and offset of one that is known to match. A search
    /// from the end of a busy log may stop before it reaches the records of a quiet sensor.
    pub seen: Option<(i32, i64)>,
}

/// What a search has found so far.
#[derive(Clone, Debug, Default)]
pub struct Results {
    /// The best rows of all partitions, each with its partition, in the order of the page.
    rows: Vec<(i32, Row)>,
    /// Each partition that was searched, without its rows, and whether it had enough of them.
    partitions: Vec<(i32, Found, bool)>,
    /// What went wrong or was left out.
    pub notes: Vec<String>,
}

impl Request {
    /// The search for the list of records.
    ///
    /// # Errors
    /// A sentence for the user.
    pub fn list(query: &Query) -> Result<Self, String> {
        let start = match (query.number("offset")?, query.time_ms("time")?) {
            (Some(_), Some(_)) => return Err("Give an offset or a time, not both.".to_owned()),
            (Some(offset), None) => Start::From(offset),
            (None, Some(time_ms)) => Start::Time(time_ms),
            (None, None) => Start::Before(query.number("before")?.unwrap_or(i64::MAX)),
        };
        let filter = Filter {
            key: query.get("key").map(str::to_owned),
            mqtt_topic: query.get("mqtt").map(str::to_owned),
            field: None,
            count: RECORDS_MAX,
            value_bytes: PREVIEW_BYTES_MAX,
        };
        let seen = query.text("seen").split_once('-');
        let seen =
            seen.and_then(|(partition, offset)| partition.parse().ok().zip(offset.parse().ok()));
        Ok(Self {
            partition: query.number("partition")?,
            start,
            filter,
            seen: seen.filter(|_| start == Start::Before(i64::MAX)),
        })
    }

    /// The same search for the plot of a field.
    #[must_use]
    pub fn plot(mut self, field: &str) -> Self {
        self.filter.field = Some(field.to_owned());
        (self.filter.count, self.filter.value_bytes) = (PLOTTED_RECORDS_MAX, 0);
        self
    }

    /// The same search for the page of its first record.
    #[must_use]
    pub fn single(mut self) -> Self {
        (self.filter.count, self.filter.value_bytes) = (1, VALUE_BYTES_MAX);
        self
    }

    fn is_backward(&self) -> bool {
        matches!(self.start, Start::Before(_))
    }
}

impl Results {
    /// Adds a note if the centre may have other times for the rows.
    pub fn note_times(&mut self, corrections: &kafka_lite::wall_clock::Corrections) {
        let caveat = self.times().find_map(|time_ms| corrections.caveat(time_ms));
        self.notes
            .extend(caveat.map(|caveat| format!("Note: {caveat}.")));
    }

    fn times(&self) -> impl Iterator<Item = i64> {
        self.rows.iter().map(|(_, row)| row.time_ms)
    }

    /// Whether a search back has examined many offsets, or has reached its bounds.
    fn is_costly(&self) -> bool {
        let (mut offsets, mut is_cut) = (0, false);
        for (_, found, is_full) in &self.partitions {
            offsets += found.searched.end - found.searched.start;
            is_cut |= !is_full && found.searched.start > found.stored.start;
        }
        is_cut || offsets > TAIL_OFFSETS_MAX
    }

    /// Merges the result of one partition by time. Each partition keeps the order of its offsets.
    pub fn add(&mut self, request: &Request, partition: i32, mut found: Found) {
        let mut rows = std::mem::take(&mut found.rows);
        let is_full = rows.len() == request.filter.count;
        if request.is_backward() {
            rows.reverse();
        }
        let mut new = rows.into_iter().map(|row| (partition, row)).peekable();
        for old in std::mem::take(&mut self.rows) {
            let is_first = |(_, row): &(i32, Row)| match request.is_backward() {
                true => row.time_ms > old.1.time_ms,
                false => row.time_ms < old.1.time_ms,
            };
            self.rows
                .extend(std::iter::from_fn(|| new.next_if(is_first)));
            self.rows.push(old);
        }
        self.rows.extend(new);
        self.rows.truncate(request.filter.count);
        self.notes.extend(
            found
                .fault
                .take()
                .map(|fault| format!("Partition {partition}: {fault}.")),
        );
        self.partitions.push((partition, found, is_full));
    }
}

/// The browser. `results` are the list and the plot, or why the user gets no records.
#[must_use]
pub fn browser(
    context: &Context,
    request: &Request,
    results: Result<&(Results, Option<Results>), &str>,
    may_produce: bool,
) -> String {
    let topic = context.query.text("topic");
    let title = title(&context.query);
    let seconds = match results
        .ok()
        .filter(|_| request.start == Start::Before(i64::MAX))
    {
        Some((list, plot)) if plot.iter().chain([list]).any(Results::is_costly) => {
            SLOW_TAIL_SECONDS
        }
        Some(_) => TAIL_SECONDS,
        None => 0,
    };
    let content = html! {
        (topics::heading(topic, title, PATH))
        @match results {
            Err(reason) => p.banner.warning { (reason) },
            Ok((list, plotted)) => {
                (search_form(&context.query))
                @let times = list.times().chain(plotted.iter().flat_map(Results::times));
                (download::form_for_rows(context, request, times))
                @if may_produce { (produce_form(topic)) }
                @if plotted.is_some() { (field_plot::range_controls(&context.query)) }
                div #records data-live {
                    @if let Some(plotted) = plotted {
                        @let rows = plotted.rows.iter().map(|(_, row)| row);
                        (field_plot::of_rows(&context.query, rows))
                        @let notes = plotted.notes.iter();
                        @for note in notes.filter(|note| !list.notes.contains(note)) {
                            p.banner.warning { (note) }
                        }
                    }
                    (fields(&context.query, list))
                    @for note in &list.notes { p.banner.warning { (note) } }
                    (records(context, list))
                    (continuation(&context.query, request, list))
                }
            }
        }
    };
    context.page("Topics", title, seconds, &content)
}

/// The page with the plot of a time range. It is updated quickly while the range is being read.
#[must_use]
pub fn range_page(context: &Context, plot: &RangePlot) -> String {
    let (query, topic) = (&context.query, context.query.text("topic"));
    let title = title(&context.query);
    let seconds = match plot.progress() {
        Some(_) => 1,
        None if *plot.times.end() >= context.now_ms => REFRESH_SECONDS,
        None => 0,
    };
    let content = html! {
        (topics::heading(topic, title, PATH))
        (search_form(query))
        (download::form_for_plot(query, plot))
        (field_plot::range_controls(query))
        div #records data-live { (field_plot::of_range(query, plot)) }
    };
    context.page("Topics", title, seconds, &content)
}

/// The forms of a search that is invalid, so that the user can correct it.
#[must_use]
pub fn invalid_search(context: &Context, reason: &str) -> String {
    let (query, title) = (&context.query, title(&context.query));
    let content = html! {
        (topics::heading(query.text("topic"), title, PATH))
        (search_form(query))
        @if query.get("field").is_some() { (field_plot::range_controls(query)) }
        p.banner.warning { (shortened(reason)) }
    };
    context.page("Topics", title, 0, &content)
}

/// The sensor whose records or plot the page shows, or else their topic.
fn title(query: &Query) -> &str {
    let plotted_key = query.get("key").filter(|_| query.get("field").is_some());
    query
        .get("mqtt")
        .or(plotted_key)
        .unwrap_or_else(|| query.text("topic"))
}

/// Above a plot the form is folded, because it would fill the screen of a phone.
fn search_form(query: &Query) -> Html {
    let form = search_fields(query);
    match query.get("field") {
        Some(_) => html! { details { summary { "Change the search" } (form) } },
        None => form,
    }
}

/// A plot keeps its range when another key or field is chosen.
fn search_fields(query: &Query) -> Html {
    const RANGE: [&str; 3] = ["range", "start", "end"];
    let has_range =
        query.get("field").is_some() && RANGE.iter().any(|name| query.get(name).is_some());
    html! {
        form.fields.search role="search" action=(PATH) autocomplete="off" {
            input type="hidden" name="topic" value=(query.text("topic"));
            label { "Partition"
                input type="number" min="0" name="partition" value=(query.text("partition")) placeholder="all";
            }
            @if has_range {
                @for name in RANGE { input type="hidden" name=(name) value=(query.text(name)); }
            } @else {
                label { "From offset"
                    input type="number" min="0" name="offset" value=(query.text("offset")) placeholder="newest";
                }
                (time_field("From time", "time", query.time_ms("time").ok().flatten()))
            }
            label { "Key contains" input name="key" value=(query.text("key")); }
            (mqtt_field(query))
            label { "Plot field" input name="field" value=(query.text("field")); }
            label { "Show as"
                select name="format" {
                    @for (value, name) in [("", "Auto"), ("json", "JSON"), ("text", "Text"), ("hex", "Hex")] {
                        option value=(value) selected[query.text("format") == value] { (name) }
                    }
                }
            }
            button.primary { "Search" }
        }
    }
}

/// Only for a visitor who comes from the tree of MQTT topics.
pub(super) fn mqtt_field(query: &Query) -> Html {
    html! {
        @if let Some(topic) = query.get("mqtt") {
            label.wide { "MQTT topic" input name="mqtt" value=(topic); }
        }
    }
}

fn produce_form(topic: &str) -> Html {
    html! {
        details {
            summary { "Produce a test record" }
            form.fields method="post" action=(link("/ui/actions/produce", &[("topic", topic)])) {
                label { "To partition" input type="number" min="0" name="partition" value="0"; }
                label { "Key" input name="key"; }
                label.full { "Value" textarea name="value" rows="2" {} }
                button.primary { "Produce" }
            }
        }
    }
}

/// A Sparkplug B payload is decoded, unless its bytes are asked for.
fn value(row: &Row, format: &str) -> Html {
    let is_raw = matches!(format, "hex" | "text");
    let Some(json) = (!is_raw).then(|| sparkplug::decoded(row)).flatten() else {
        return excerpt(row.value.as_ref(), format);
    };
    let is_partial = row.value.as_ref().is_some_and(Excerpt::is_partial);
    html! {
        pre { (show(&json, format)) }
        small { "Sparkplug B" @if is_partial { ", only the first metrics" } }
    }
}

fn excerpt(excerpt: Option<&Excerpt>, format: &str) -> Html {
    html! {
        @if let Some(excerpt) = excerpt {
            pre { (show(excerpt, format)) }
            @if excerpt.is_partial() {
                small { "the first " (units::bytes(excerpt.bytes.len() as f64)) " of "
                    (units::bytes(excerpt.length as f64)) }
            }
        } @else {
            small { "null" }
        }
    }
}

fn records(context: &Context, results: &Results) -> Html {
    if results.rows.is_empty() {
        return empty(
            "No records",
            &html! { "None is stored here, or none matches the search." },
        );
    }
    let (topic, format) = (context.query.text("topic"), context.query.text("format"));
    let rows = html! {
        @for (partition, row) in &results.rows {
            @let (partition, offset) = (partition.to_string(), row.offset.to_string());
            @let place = [("topic", topic), ("partition", &partition), ("offset", &offset)];
            tr {
                td { a href=(link("/ui/record", &place)) { (partition) " / " (offset) } (transaction_label(row)) }
                td.time { (local_time(row.time_ms, FULL_TIME)) }
                td.key { (excerpt(row.key.as_ref(), if format == "hex" { format } else { "" })) }
                td.value { (value(row, format)) }
            }
        }
    };
    html! { div.records { (table(&["Partition / offset", "Time", "Key", "Value"], &rows)) } }
}

/// Links to further records. Offsets belong to one partition, so these links do too.
fn continuation(query: &Query, request: &Request, results: &Results) -> Html {
    let go = |partition: &str, before: &str, offset: &str| {
        query.link(
            PATH,
            &[
                ("partition", partition),
                ("before", before),
                ("offset", offset),
                ("time", ""),
            ],
        )
    };
    html! {
        @for (partition, Found { stored, searched, .. }, is_full) in &results.partitions {
            @let has_older = searched.start > stored.start;
            @let has_newer = searched.end < stored.end;
            @let is_cut = !is_full && if request.is_backward() { has_older } else { has_newer };
            @let partition = partition.to_string();
            @if results.partitions.len() == 1 || is_cut {
                p.pager {
                    span.note {
                        "Partition " (partition) ": searched " (units::count(searched.end - searched.start))
                        " of " (units::count(stored.end - stored.start)) " offsets"
                    }
                    @if has_older { a href=(go(&partition, &searched.start.to_string(), "")) { "Older" } }
                    @if has_newer { a href=(go(&partition, "", &searched.end.to_string())) { "Newer" } }
                }
            }
        }
        p.pager {
            @if results.partitions.len() > 1 && results.rows.len() == request.filter.count {
                span.note { "Choose a partition to page through it." }
            }
            @if request.start != Start::Before(i64::MAX) {
                a href=(go(query.text("partition"), "", "")) { "Live tail" }
            }
        }
    }
}

/// Links that plot the numeric fields of the listed records.
fn fields(query: &Query, results: &Results) -> Html {
    let mut paths = BTreeSet::new();
    for value in results
        .rows
        .iter()
        .filter_map(|(_, row)| row.value.as_ref())
    {
        if !value.is_partial() && plain_number(&value.bytes).is_some() {
            paths.insert(WHOLE_VALUE.to_owned());
        }
        if !value.is_partial() {
            collect_paths(&value.bytes, &mut paths);
        }
    }
    html! {
        @if !paths.is_empty() {
            p.chips {
                span.note { "Plot" }
                @for path in &paths {
                    a href=(query.link(PATH, &[("field", path)]))
                        aria-current=[(path == query.text("field")).then_some("true")] {
                        @if path == WHOLE_VALUE { "the value" } @else { (shortened(path)) }
                    }
                }
            }
        }
    }
}

/// The path of the number in a JSON value that is most likely a reading.
pub(crate) fn first_reading(value: &[u8]) -> Option<String> {
    if plain_number(value).is_some() {
        return Some(WHOLE_VALUE.to_owned());
    }
    let mut paths = BTreeSet::new();
    collect_paths(value, &mut paths);
    paths.into_iter().min_by_key(|path| match path.as_str() {
        "value" => 0,
        "id" | "seq" | "time" | "timestamp" | "ts" => 2,
        _ => 1,
    })
}

/// Adds nothing for a value that is not JSON.
fn collect_paths(value: &[u8], paths: &mut BTreeSet<String>) {
    let mut extended = paths.clone();
    let has_mean = |window: &[u8]| window == b"\"mean\":";
    let is_summary = value.starts_with(SUMMARY_START) && value.windows(7).any(has_mean);
    let mut visit = |number: json_fields::Number<'_>| {
        let mut figures = SUGGESTED_FIGURES.iter();
        let is_offered = !is_summary || figures.any(|figure| number.path.ends_with(figure));
        if is_offered && !number.is_in_array && extended.len() < SUGGESTED_FIELDS_MAX {
            extended.insert(match number.path {
                [] => WHOLE_VALUE.to_owned(),
                path => String::from_utf8_lossy(path).into_owned(),
            });
        }
    };
    if json_fields::for_each_number(without_terminator(value), &mut visit).is_ok() {
        *paths = extended;
    }
}

/// The page of one record; `None` if the search did not find it.
#[must_use]
pub fn single(context: &Context, request: &Request, results: &Results) -> Option<String> {
    let (partition, row) = results
        .rows
        .first()
        .filter(|(_, row)| request.start == Start::From(row.offset))?;
    let (query, topic) = (&context.query, context.query.text("topic"));
    let is_binary = row
        .value
        .as_ref()
        .is_some_and(|value| as_text(value).is_none());
    let format = query.get("format").unwrap_or_else(|| {
        if is_binary && sparkplug::decoded(row).is_none() {
            "hex"
        } else {
            "json"
        }
    });
    let content = html! {
        (topics::heading(topic, topic, ""))
        p { "Partition " (partition) ", offset " (row.offset) ", " (local_time(row.time_ms, FULL_TIME)) (transaction_label(row)) }
        h2 { "Key" }
        div.card { (excerpt(row.key.as_ref(), if format == "hex" { format } else { "" })) }
        div.heading {
            h2 { "Value" }
            nav.tabs aria-label="Format" {
                @for (value, name) in [("json", "JSON"), ("text", "Text"), ("hex", "Hex")] {
                    a href=(query.link("/ui/record", &[("format", value)]))
                        aria-current=[(format == value).then_some("page")] { (name) }
                }
            }
        }
        div.card { (value(row, format)) }
        @if row.header_count > 0 {
            h2 { "Headers" }
            (table(&["Name", "Value"], &html! {
                @for (name, value) in &row.headers {
                    tr { td.key { (excerpt(Some(name), "")) } td.value { (excerpt(value.as_ref(), "")) } }
                }
            }))
            @if row.header_count > row.headers.len() {
                p.note { "The first " (row.headers.len()) " of " (row.header_count) "." }
            }
        }
    };
    Some(context.page("Topics", topic, 0, &content))
}

/// Marks a record that `read_committed` consumers do not get.
fn transaction_label(row: &Row) -> Html {
    let (label, title) = match row.uncommitted {
        None => return html! {},
        Some(Uncommitted::Aborted) => ("aborted", "Its transaction was aborted."),
        Some(Uncommitted::Pending) => ("pending", "Its transaction, or an earlier one, is open."),
    };
    html! { " " span.badge.warning title=(title) { (label) } }
}

#[cfg(test)]
mod tests {
    use super::{Found, Query, Request, Results, Row};

    fn results(partitions: &[&[(i64, f64)]]) -> Results {
        let (request, mut results) = (
            Request::list(&Query::default()).unwrap(),
            Results::default(),
        );
        for (partition, records) in (0..).zip(partitions) {
            let rows = (0..).zip(*records).map(|(offset, (time_ms, number))| Row {
                offset,
                time_ms: *time_ms,
                key: None,
                value: None,
                headers: Vec::new(),
                header_count: 0,
                number: Some(*number),
                uncommitted: None,
            });
            results.add(
                &request,
                partition,
                Found {
                    rows: rows.collect(),
                    ..Found::default()
                },
            );
        }
        results
    }

    #[test]
    fn partitions_merge_by_time_and_keep_their_own_order() {
        let merged = results(&[&[(1, 0.0), (9, 0.0), (5, 0.0)], &[(3, 0.0), (7, 0.0)]]);
        let times = Vec::from_iter(merged.rows.iter().map(|(_, row)| row.time_ms));
        assert_eq!(times, [7, 5, 9, 3, 1]);
    }
}
