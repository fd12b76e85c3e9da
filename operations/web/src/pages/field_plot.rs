//! The plot of a field, and the choice of its time range.
//!
//! The SVG has only the lines and stretches to any width. The labels are HTML, so that they stay
//! readable on a phone and the script can show their times in the browser's time zone.

use std::ops::RangeInclusive;

use maud::{Html, html};

use super::records::PATH;
use super::{local_time, time_field};
use crate::display::shortened;
use crate::plot::round_up;
use crate::query::Query;
use crate::range_plot::RangePlot;
use crate::search::{Row, WHOLE_VALUE};
use crate::series::{Line, Point, Series};
use crate::units::{SECONDS_TIME, count, records_noun};

/// The width and the height of the SVG's coordinates.
const SIZE: f64 = 1000.0;

const DAY_SECONDS: i64 = 86_400;
const QUARTER_HOUR_MS: i64 = 900_000;

/// The distances of the labels on the time axis, in seconds. Longer ones are whole days.
const TICK_SECONDS: [i64; 17] = [
    1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10_800, 21_600, 43_200,
];

/// The time axis is shorter than this many such distances.
const TICKS_MAX: i64 = 5;

/// The axis of the values.
struct Scale {
    bottom: f64,
    height: f64,
    step: f64,
}

impl Scale {
    fn new(low: f64, high: f64) -> Self {
        let spread = match high > low {
            true => high - low,
            false => high.abs().max(1.0),
        };
        let step = round_up(spread.max(1e-300)) / 10.0;
        // A constant value stays clear of the axis.
        let margin = if high > low { 0.0 } else { step };
        let bottom = (low / step).floor() * step - margin;
        let height = 2.0 * step * ((high - bottom) / step / 2.0).ceil().max(1.0);
        Self {
            bottom,
            height,
            step,
        }
    }

    /// A value with as many decimals as tell two steps apart.
    fn label(&self, number: f64) -> String {
        let is_enough = |decimals: &u8| self.step * 10_f64.powi(i32::from(*decimals)) >= 0.999;
        match (0..7_u8).find(is_enough).map(usize::from) {
            Some(decimals) if number.abs() < 1e15 => format!("{number:.decimals$}"),
            Some(_) | None => format!("{number:.3e}"),
        }
    }
}

/// The links and the form that choose the range.
pub(super) fn range_controls(query: &Query) -> Html {
    let ranges = [
        ("", "Latest"),
        ("hour", "Hour"),
        ("night", "Last night"),
        ("day", "Day"),
        ("week", "Week"),
    ];
    // The search of the table may begin elsewhere than at the latest record.
    let cleared = ["start", "end", "before", "offset", "time"].map(|name| (name, ""));
    let is_custom =
        query.get("range").is_none() && cleared.iter().any(|(name, _)| query.get(name).is_some());
    let link = |value| query.link(PATH, &[&[("range", value)][..], &cleared].concat());
    let time = |name: &str| query.time_ms(name).ok().flatten();
    html! {
        div.heading.range {
            nav.tabs aria-label="Range of the plot" {
                @for (value, name) in ranges {
                    a href=(link(value))
                        data-night[value == "night"]
                        aria-current=[(value == query.text("range") && !is_custom).then_some("page")] { (name) }
                }
            }
            form.fields action=(PATH) autocomplete="off" {
                @for name in ["topic", "partition", "key", "mqtt", "field", "format", "seen"] {
                    input type="hidden" name=(name) value=(query.text(name));
                }
                (time_field("From", "start", time("start")))
                (time_field("To", "end", time("end")))
                button { "Show range" }
            }
        }
    }
}

/// The plot of the records that one search has found.
pub(super) fn of_rows<'a>(query: &Query, rows: impl Iterator<Item = &'a Row> + Clone) -> Html {
    let times = || rows.clone().map(|row| row.time_ms);
    let (first_ms, last_ms) = (times().min().unwrap_or(0), times().max().unwrap_or(0));
    let key = query.get("key").map(str::to_owned);
    let mut series = Series::new(last_ms.saturating_sub(first_ms), key);
    rows.for_each(|row| series.add(row));
    let field = query.text("field");
    figure(field, &series, &(first_ms..=last_ms)).unwrap_or_else(|| {
        html! {
            p.banner.warning { "No record that was searched has a number in " (place(field)) "." }
        }
    })
}

/// Where a plot looks for its numbers, for a sentence.
fn place(field: &str) -> Html {
    html! { @if field == "." { "its value" } @else { "“" (shortened(field)) "”" } }
}

/// Says how many records match the search and are not in the plot.
fn skipped_note(series: &Series) -> Html {
    let skipped_count = series.skipped_count();
    html! {
        @if skipped_count > 0 {
            p.banner.warning.skipped {
                "The plot skips " (count(skipped_count)) " " (records_noun(Some(skipped_count)))
                @if series.has_exact_key() { " with a longer key, or" }
                " without a committed number in this field."
            }
        }
    }
}

/// The plot of a range, as far as it has been read.
pub(super) fn of_range(query: &Query, plot: &RangePlot) -> Html {
    let (field, progress) = (query.text("field"), plot.progress());
    let start = plot.times.start().to_string();
    let changes = [
        ("time", start.as_str()),
        ("range", ""),
        ("start", ""),
        ("end", ""),
    ];
    let records = query.link(
        PATH,
        &[&changes[..], &[("before", ""), ("offset", "")]].concat(),
    );
    html! {
        @for note in plot.notes() { p.banner.warning { (note) } }
        @if let Some(share) = progress {
            p.banner.plain.reading {
                "Reading the range: " (format!("{:.0}", (share * 100.0).min(99.0))) " %. "
                a href=(query.link(PATH, &[])) { "Continue" }
            }
        }
        @if let Some(figure) = figure(field, &plot.series, &plot.times) {
            (figure)
        } @else if progress.is_none() {
            p.banner.warning { "No record in this range has a number in " (place(field)) "." }
        }
        p.pager { a href=(records) { "Records from the start of this range" } }
    }
}

/// `None` without any points.
fn figure(field: &str, series: &Series, times: &RangeInclusive<i64>) -> Option<Html> {
    let lines = series.lines(times);
    let points = || lines.iter().flat_map(|line| &line.segments).flatten();
    let by_value = |left: &&Point, right: &&Point| left.1.total_cmp(&right.1);
    let (lowest, highest) = (*points().min_by(by_value)?, *points().max_by(by_value)?);
    let scale = Scale::new(lowest.1, highest.1);
    let record_count: u64 = lines.iter().map(|line| line.record_count).sum();
    let (start_ms, span_ms) = (*times.start(), times.end().saturating_sub(*times.start()));
    let (ticks, pattern) = time_ticks(times);
    let share_of = |time_ms: i64| match span_ms {
        0 => 0.5,
        _ => time_ms.saturating_sub(start_ms) as f64 / span_ms as f64,
    };
    let range = format!(
        "Values from {} to {}",
        scale.label(lowest.1),
        scale.label(highest.1)
    );
    let position = |(time_ms, number): Point| {
        let x = share_of(time_ms);
        let y = ((number - scale.bottom) / scale.height).clamp(0.0, 1.0);
        format!("{:.1},{:.0} ", x * SIZE, (1.0 - y) * SIZE)
    };
    Some(html! {
        figure.wide {
            figcaption {
                @if field == WHOLE_VALUE { "The value" } @else { (shortened(field)) }
                " in " (count(record_count)) " " (records_noun(Some(record_count)))
                span.legend.series { @for line in &lines { i { (line.name) } } }
            }
            div.chart {
                div.values {
                    @for share in [1.0_f64, 0.5, 0.0] {
                        span { (scale.label(scale.bottom + share * scale.height)) }
                    }
                }
                svg viewBox="0 0 1000 1000" preserveAspectRatio="none" role="img" aria-label=(range) {
                    path d="M0 0H1000M0 500H1000M0 1000H1000" {}
                    @for tick_ms in &ticks { path d=(format!("M{:.1} 0V1000", share_of(*tick_ms) * SIZE)) {} }
                    @for line in &lines { (draw(line, &position)) }
                }
                svg.times {
                    @for tick_ms in &ticks { (time_label(*tick_ms, pattern, share_of(*tick_ms))) }
                }
            }
            p.extremes {
                @for (label, (time_ms, number)) in [("Highest ", highest), ("Lowest ", lowest)] {
                    span { (label) b { (number_text(number)) } " at " (local_time(time_ms, SECONDS_TIME)) }
                }
            }
        }
        (skipped_note(series))
    })
}

/// The round times within a range, and the pattern of their labels.
fn time_ticks(times: &RangeInclusive<i64>) -> (Vec<i64>, &'static str) {
    let span_ms = times.end().saturating_sub(*times.start());
    let too_short = span_ms.div_euclid(TICKS_MAX * 1000);
    let whole_days = (too_short.div_euclid(DAY_SECONDS) + 1) * DAY_SECONDS;
    let seconds = TICK_SECONDS
        .into_iter()
        .find(|seconds| *seconds > too_short)
        .unwrap_or(whole_days);
    let step_ms = seconds * 1000;
    // A chosen start, such as that of last night, is round in the visitor's time zone.
    let is_chosen = times.start().rem_euclid(QUARTER_HOUR_MS) == 0;
    let shift_ms = if is_chosen {
        times.start().rem_euclid(step_ms)
    } else {
        0
    };
    let first = times.start().div_euclid(step_ms);
    let mut ticks: Vec<i64> = (first..=first + TICKS_MAX)
        .filter_map(|number| number.checked_mul(step_ms)?.checked_add(shift_ms))
        .filter(|tick_ms| times.contains(tick_ms))
        .collect();
    if ticks.is_empty() {
        ticks.push(*times.start());
    }
    let pattern = if seconds < 60 {
        SECONDS_TIME
    } else {
        "%Y-%m-%d %H:%M"
    };
    (ticks, pattern)
}

/// A label at this share of the axis. SVG places it, because the page allows no inline styles.
fn time_label(time_ms: i64, pattern: &str, share: f64) -> Html {
    html! {
        foreignObject.last[share > 0.95] x=(format!("{:.1}%", share * 100.0)) width="80" height="40" {
            (local_time(time_ms, pattern))
        }
    }
}

/// The exact value, in scientific notation if it would be long otherwise.
fn number_text(number: f64) -> String {
    let plain = number.to_string();
    match plain.len() > 24 {
        true => format!("{number:e}"),
        false => plain,
    }
}

/// A single record has two equal points, which the round ends of a wide line show as a dot.
fn draw(line: &Line, position: &dyn Fn(Point) -> String) -> Html {
    html! {
        g {
            @for segment in &line.segments {
                @let is_dot = segment.len() <= 2 && segment.first() == segment.last();
                @let points = String::from_iter(segment.iter().copied().map(position));
                polyline.dot[is_dot] points=(points) {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Query, of_rows, time_ticks};
    use crate::series::tests::row;

    #[test]
    fn the_time_axis_has_round_times() {
        let minutes = |start_ms: i64, span_minutes: i64| {
            let (ticks, _) = time_ticks(&(start_ms..=start_ms + span_minutes * 60_000));
            Vec::from_iter(ticks.into_iter().map(|tick_ms| tick_ms as f64 / 60_000.0))
        };
        assert_eq!(minutes(433_123, 60), [15.0, 30.0, 45.0, 60.0]);
        assert_eq!(minutes(1_800_000, 720), [30.0, 210.0, 390.0, 570.0, 750.0]);
        assert_eq!(minutes(1, 10_080), [2880.0, 5760.0, 8640.0]);
    }

    #[test]
    fn any_numbers_and_times_can_be_plotted() {
        let extremes: [&[(i64, f64)]; 4] = [
            &[(0, 0.0)],
            &[(i64::MIN, f64::MIN), (i64::MAX, f64::MAX)],
            &[(1, 5e-324), (1, 0.0)],
            &[(1, 1e18), (2, 1e18 + 256.0)],
        ];
        for records in extremes {
            let rows = records
                .iter()
                .map(|(time_ms, number)| row("a", *time_ms, *number));
            let html = of_rows(&Query::default(), Vec::from_iter(rows).iter()).into_string();
            assert!(
                html.contains("<polyline") && !html.contains("NaN"),
                "{html}"
            );
        }
    }
}
