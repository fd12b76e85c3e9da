//! The plots of time ranges. Each request reads a part of its range, and leaves the plot for the
//! next request to continue. Nothing is read for a page that is closed.

use std::sync::Mutex;
use std::time::Instant;

use daemon_runtime::lock::lock;
use web::limits::SEARCH_TIME_MAX;
use web::pages::records::Request;
use web::range_plot::{RangePlot, Subject, TimeRange};

use super::limits::{PLOT_IDLE_TIME_MAX, PLOT_STEP_BYTES, PLOTS_MAX};
use super::{Refusal, Visit, not_found, records, selected_partitions};

/// The plots with the time of their last request, the latest first.
static PLOTS: Mutex<Vec<(Instant, RangePlot)>> = Mutex::new(Vec::new());

fn take(subject: Subject, now_ms: i64) -> RangePlot {
    let mut plots = lock(&PLOTS);
    plots.retain(|(used, _)| used.elapsed() < PLOT_IDLE_TIME_MAX);
    match plots.iter().position(|(_, plot)| plot.subject == subject) {
        Some(position) => plots.remove(position).1,
        None => RangePlot::new(subject, now_ms),
    }
}

fn keep(plot: RangePlot) {
    let mut plots = lock(&PLOTS);
    plots.insert(0, (Instant::now(), plot));
    plots.truncate(PLOTS_MAX);
}

/// Continues the plot for the time of one search. The caller has checked the right to read.
pub(super) async fn advance(
    visit: &mut Visit,
    topic: &str,
    request: Request,
    range: TimeRange,
) -> Result<RangePlot, Refusal> {
    let catalog = visit.catalog().await?;
    let known = catalog
        .topic(topic)
        .ok_or_else(|| not_found("topic", topic))?;
    let partitions = selected_partitions(known, request.partition)?;
    let subject = Subject {
        topic_id: known.topic_id,
        partitions,
        filter: request.filter,
        range,
    };
    let now_ms = visit.context.corrected_now_ms;
    let (mut plot, started) = (take(subject, now_ms), Instant::now());
    plot.handle_request(now_ms);
    while started.elapsed() < SEARCH_TIME_MAX {
        let Some((partition, start, filter)) = plot.poll_search() else {
            break;
        };
        let topic = topic.to_owned();
        let found = visit.gather(move |asker| async move {
            records::step(&asker, (topic, partition), start, filter, PLOT_STEP_BYTES).await
        });
        plot.handle_found(found.await.unwrap_or_else(|(_, reason)| Err(reason)));
    }
    keep(plot.clone());
    Ok(plot)
}
