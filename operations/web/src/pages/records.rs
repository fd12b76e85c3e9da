//! The record browser: search, live tail, one record, and the plot of a field.

use maud::{Html, html};

use super::{
    Context, REFRESH_SECONDS, download, empty, field_plot, local_time, record_forms, table, topics,
};
use crate::display::{as_text, shortened, show};
use crate::fields::Fields;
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
    /// The value of the first row, if that row has only a part of it.
    first_value: Option<Excerpt>,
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

    /// The search for the whole value of the first row, if that row has only a part. Its other
    /// fields could not be offered for a plot.
    #[must_use]
    pub fn first_value_request(&self) -> Option<Request> {
        let (partition, row) = self.rows.first()?;
        let value = row.value.as_ref()?;
        let request = Request {
            partition: Some(*partition),
            start: Start::From(row.offset),
            filter: Filter::default(),
            seen: None,
        };
        (value.is_partial() && value.length <= VALUE_BYTES_MAX).then(|| request.single())
    }

    /// Takes the result of that search.
    pub fn set_first_value(&mut self, found: Self) {
        self.first_value = found.rows.into_iter().next().and_then(|(_, row)| row.value);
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
        (topics::heading(context, title, PATH))
        @match results {
            Err(reason) => p.banner.warning { (reason) },
            Ok((list, plotted)) => {
                (record_forms::search(&context.query))
                @let times = list.times().chain(plotted.iter().flat_map(Results::times));
                (download::form_for_rows(context, request, times))
                @if may_produce { (record_forms::produce(&context.query, list.rows.first())) }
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
    let (query, title) = (&context.query, title(&context.query));
    let seconds = match plot.progress() {
        Some(_) => 1,
        None if *plot.times.end() >= context.corrected_now_ms => REFRESH_SECONDS,
        None => 0,
    };
    let content = html! {
        (topics::heading(context, title, PATH))
        (record_forms::search(query))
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
        (topics::heading(context, title, PATH))
        (record_forms::unfolded_search(query))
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

pub(super) fn excerpt(excerpt: Option<&Excerpt>, format: &str) -> Html {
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
    let mut fields = Fields::default();
    let values = results.rows.iter().map(|(_, row)| &row.value);
    for value in [&results.first_value].into_iter().chain(values).flatten() {
        fields.add(value);
    }
    let paths = fields.paths();
    html! {
        @if !paths.is_empty() {
            p.chips {
                span.note { "Plot" }
                @for path in paths {
                    a href=(query.link(PATH, &[("field", path)]))
                        aria-current=[(path == query.text("field")).then_some("true")] {
                        @if path == WHOLE_VALUE { "the value" } @else { (shortened(path)) }
                    }
                }
                @if fields.has_more { span.note { "For another, type its path in “Plot field”." } }
            }
        }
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
        (topics::heading(context, topic, ""))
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
