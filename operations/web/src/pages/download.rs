//! The form of the CSV download. Until the user changes it, it selects all that the page shows.

use maud::{Html, html};

use super::record_forms::{mqtt_field, partition_field};
use super::records::Request;
use super::{Context, time_field, topics};
use crate::csv::{Selection, Sheet};
use crate::display::shortened;
use crate::query::Query;
use crate::range_plot::{RangePlot, TimeRange};
use crate::search::{Start, key_contains};

const DAY_MS: i64 = 86_400_000;

/// The label and the parameter of the two ways to select keys.
const WHOLE_KEY: (&str, &str) = ("Whole key", "key");
const PART_OF_KEY: (&str, &str) = ("Part of the key", "key_part");

/// For the records with these times. The live tail also gets the rest of the last day, and what
/// arrives until the download.
pub(super) fn form_for_rows(
    context: &Context,
    request: &Request,
    times: impl Iterator<Item = i64>,
) -> Html {
    let mut times = Vec::from_iter(times);
    let is_tail = request.start == Start::Before(i64::MAX);
    times.extend(is_tail.then_some(context.corrected_now_ms - DAY_MS));
    let (first_ms, last_ms) = (times.iter().min(), times.iter().max().filter(|_| !is_tail));
    let end_ms = last_ms.map(|last_ms| last_ms.saturating_add(1));
    form(&context.query, first_ms.copied(), end_ms, PART_OF_KEY)
}

/// For the range of a plot.
pub(super) fn form_for_plot(query: &Query, plot: &RangePlot) -> Html {
    let end_ms = match plot.subject.range {
        TimeRange::Last(_) => None,
        TimeRange::Between(_, end_ms) => Some(end_ms),
    };
    let key_field = match plot.series.has_exact_key() {
        true => WHOLE_KEY,
        false => PART_OF_KEY,
    };
    form(query, Some(*plot.times.start()), end_ms, key_field)
}

fn form(
    query: &Query,
    start_ms: Option<i64>,
    end_ms: Option<i64>,
    (key_label, key_name): (&str, &str),
) -> Html {
    // A field drops the milliseconds, and the end is exclusive.
    let end_ms = end_ms.map(|end_ms| end_ms.saturating_add(999));
    let partition = html! { input type="hidden" name="partition" value=(query.text("partition")); };
    let key = (key_label, key_name, query.text("key"));
    html! {
        details #download data-live {
            summary { "Download as CSV" }
            (fields(query, &partition, (start_ms, end_ms), key))
        }
    }
}

fn fields(
    query: &Query,
    partition: &Html,
    (start_ms, end_ms): (Option<i64>, Option<i64>),
    (key_label, key_name, key): (&str, &str, &str),
) -> Html {
    html! {
        form.fields action="/ui/records.csv" autocomplete="off" {
            input type="hidden" name="topic" value=(query.text("topic"));
            (partition)
            (time_field("Start", "start", start_ms))
            (time_field("End", "end", end_ms))
            label.wide { (key_label) input name=(key_name) value=(key) placeholder="all"; }
            (mqtt_field(query))
            button.primary { "Download" }
        }
    }
}

/// The form of a download that is invalid, so that the user can correct it.
#[must_use]
pub fn invalid(context: &Context, reason: &str) -> String {
    let (query, topic) = (&context.query, context.query.text("topic"));
    let time = |name: &str| query.time_ms(name).ok().flatten();
    let (key_label, key_name) = match query.get(WHOLE_KEY.1) {
        Some(_) => WHOLE_KEY,
        None => PART_OF_KEY,
    };
    let key = (key_label, key_name, query.text(key_name));
    let content = html! {
        (topics::heading(context, topic, ""))
        h2 { "Download as CSV" }
        (fields(query, &partition_field(query), (time("start"), time("end")), key))
        p.banner.warning { (shortened(reason)) }
    };
    context.page("Topics", topic, 0, &content)
}

/// The export that the form asks for.
///
/// # Errors
/// A sentence for the user.
pub fn sheet(query: &Query) -> Result<Sheet, String> {
    let (from_ms, to_ms) = (query.time_ms("start")?, query.time_ms("end")?);
    if to_ms.is_some() && to_ms < from_ms {
        return Err("The end is before the start.".to_owned());
    }
    let key_part = query.get(PART_OF_KEY.1);
    let sheet = Sheet::new(Selection {
        key: key_part
            .or_else(|| query.get(WHOLE_KEY.1))
            .map(str::to_owned),
        mqtt_topic: query.get("mqtt").map(str::to_owned),
        from_ms,
        to_ms,
    });
    Ok(match key_part {
        Some(_) => sheet.with_key_matcher(key_contains),
        None => sheet,
    })
}
