//! The first page: whether all is well, the key figures, and the plots.

use health::Finding;
use health::disk::Disk;
use health::flows::Row;
use health::mqtt::Sensors;
use health::text::size;
use health::wear::{Life, life_text};
use maud::{Html, html};
use serde_json::Value;

use super::{Context, Fields, REFRESH_SECONDS, figure, findings};
use crate::history::{History, Intake, Link, Point, Share};
use crate::plot::{Plot, round_up};
use crate::units::{bytes, duration, records_noun, rounded, short};
use crate::verdict::banner;

/// The time axis grows in these steps, in seconds, until the history covers the hour or the day.
const SPANS: [f64; 8] = [
    240.0, 600.0, 1200.0, 2400.0, 3600.0, 21_600.0, 43_200.0, 86_400.0,
];

/// What the overview shows.
#[derive(Clone, Debug, Default)]
pub struct Overview {
    /// The checks of `sluice status`.
    pub findings: Vec<Finding>,
    /// The table of `sluice status --flows`.
    pub flows: Vec<Row>,
    /// Of this node.
    pub history: History,
    /// The part of each node, this one included, in the plots of records, lag and link.
    pub shares: Vec<Vec<Share>>,
    /// Of all nodes.
    pub intake: Intake,
    /// Of this node.
    pub disk: Disk,
    /// Of its file system, as in the check `free space`.
    pub free_bytes: u64,
    /// Of this node, if it is on flash.
    pub flash: Option<Life>,
    /// Of all nodes; `None` if they could not be counted in time.
    pub sensors: Option<Sensors>,
    /// Each mirror as in `GET /mirrors`, with its `month.bytes.max`.
    pub mirrors: Vec<(Value, Option<u64>)>,
    /// The limit of the process.
    pub memory_bytes: u64,
    /// Since its start.
    pub uptime_seconds: u64,
}

/// The points of the plots, and the seconds that the time axis covers.
struct Period {
    points: Vec<Point>,
    span: f64,
    /// The time at its right end.
    end: f64,
}

/// The page.
#[must_use]
pub fn render(context: &Context, overview: &Overview) -> String {
    let is_day = context.query.text("range") == "day";
    let period = Period::new(overview.history.points(is_day));
    let content = html! {
        div #summary data-live {
            (banner(&overview.findings, overview.intake.records_per_second, context.doctor_path()))
            dl.figures.cards { (figures(context, overview)) }
        }
        div.heading {
            h2 { "History" }
            nav.tabs aria-label="Period" {
                a href="/" aria-current=[(!is_day).then_some("page")] { "Last hour" }
                a href="/?range=day" aria-current=[is_day.then_some("page")] { "Last day" }
            }
        }
        div #history data-live {
            div.plots { (period.plots(overview)) }
            @if context.node.is_some() {
                p.note { "Records, lag and link cover all nodes. The other plots show only " (context.host) "." }
            }
            @if is_day {
                p.note { "Each point has the highest lag and the worst link state of five minutes." }
            }
            (super::flows::section(context, &overview.flows))
            div.heading {
                h2 #checks { "Checks" }
                span.note { "up " (duration(overview.uptime_seconds as f64)) }
            }
            @if !overview.findings.is_empty() { (findings(context, &overview.findings)) }
        }
    };
    context.page("Overview", "Overview", REFRESH_SECONDS, &content)
}

fn figures(context: &Context, overview: &Overview) -> Html {
    let Overview {
        intake,
        disk,
        mirrors,
        ..
    } = overview;
    let lasts = disk.lasts_seconds(intake.bytes_per_second).map(duration);
    let space = match disk.limit_bytes() {
        Some(limit) => format!("with a limit of {}", size(limit)),
        None => format!("with {} free", size(overview.free_bytes)),
    };
    let lasts_remark = match (disk.tier, mirrors.is_empty()) {
        (Some(tier), _) => {
            let remote = bytes(tier.remote_bytes as f64);
            format!("{space}, if uploads stop; {remote} in the bucket")
        }
        (None, true) => format!("{space}, if nothing is deleted"),
        (None, false) => format!("{space}, if the link stays down"),
    };
    let per_day = format!("{} a day", bytes(intake.bytes_per_second * 86_400.0));
    html! {
        (figure("Records in", &format!("{}/s", short(intake.records_per_second)), &per_day))
        (quiet_sensors(context, overview.sensors))
        (backlog(mirrors))
        (figure("Disk lasts", lasts.as_deref().unwrap_or("–"), &lasts_remark))
        (writes(overview))
        @if let Some(life) = &overview.flash { (flash(life)) }
        @for (mirror, cap) in mirrors { (month(mirror, *cap)) }
    }
}

fn quiet_sensors(context: &Context, sensors: Option<Sensors>) -> Html {
    const LABEL: &str = "Quiet sensors";
    let Some(sensors) = sensors else {
        return figure(LABEL, "unknown", "they could not be counted in time");
    };
    let has_quiet = sensors.quiet_count > 0;
    html! {
        @if sensors.topic_count > 0 {
            div.warning[has_quiet] {
                dt { (LABEL) }
                dd {
                    b {
                        @if has_quiet && sensors.is_upper_bound { "up to " }
                        (crate::units::count(sensors.quiet_count))
                    }
                    small {
                        @let total = format!("of {}", health::text::count(sensors.topic_count, "MQTT topic"));
                        @if context.is_open { (total) } @else { a href="/ui/mqtt/topics?order=quiet" { (total) } }
                    }
                }
            }
        }
    }
}

fn writes(overview: &Overview) -> Html {
    const LABEL: &str = "Flash writes a day";
    let (unit, rate) = match &overview.flash {
        Some(Life { estimate, .. }) => (
            "in whole pages, ",
            estimate.map(|one| (one.bytes_per_day as f64, one.basis_seconds as f64)),
        ),
        None => (
            "",
            overview
                .history
                .write_rate()
                .map(|(rate, seconds)| (rate * 86_400.0, seconds)),
        ),
    };
    let Some((per_day, seconds)) = rate else {
        return figure(LABEL, "–", "known after two minutes");
    };
    let basis = format!("{unit}at the rate of the last {}", duration(seconds));
    figure(LABEL, &bytes(per_day), &basis)
}

fn flash(Life { card, estimate }: &Life) -> Html {
    let lasts = estimate.map(|one| life_text(one.life_seconds));
    let remark = format!("{}, {}", card.name(), card.assumptions());
    figure("Flash lasts", lasts.as_deref().unwrap_or("–"), &remark)
}

fn backlog(mirrors: &[(Value, Option<u64>)]) -> Html {
    const LABEL: &str = "Not yet at the centre";
    let all = |name| mirrors.iter().map(move |(mirror, _)| mirror.number(name));
    if mirrors.is_empty() {
        return figure(LABEL, "–", "no mirror is configured");
    }
    let Some(lag) = all("lag_records").sum::<Option<u64>>() else {
        return figure(LABEL, "unknown", "a mirror has not reported its lag");
    };
    let mut remark = match (lag, all("oldest_unmirrored_age_seconds").flatten().max()) {
        (0, _) => "no record is waiting".to_owned(),
        (1, Some(age)) => format!("record, {} old", duration(age as f64)),
        (_, Some(age)) => format!("records, the oldest {} old", duration(age as f64)),
        (_, None) => records_noun(Some(lag)).to_owned(),
    };
    for (name, fate) in [("missing_records", "lost"), ("dead_letters", "refused")] {
        if let count @ 1.. = all(name).flatten().sum::<u64>() {
            remark = format!("{remark}; {} {fate}", crate::units::count(count));
        }
    }
    figure(LABEL, &crate::units::count(lag), &remark)
}

fn month(mirror: &Value, cap: Option<u64>) -> Html {
    html! {
        div {
            dt { "This month to " (mirror.text("name")) }
            dd {
                b { (mirror.bytes("month_bytes")) }
                @if let Some(cap) = cap {
                    small { "of " (bytes(cap as f64)) }
                    meter value=[mirror.number("month_bytes")] max=(cap) high=(cap - (cap >> 3))
                        aria-label="Share of the monthly cap" {}
                } @else {
                    small { "no monthly cap" }
                }
            }
        }
    }
}

impl Period {
    fn new(points: Vec<Point>) -> Self {
        let ends = points.first().zip(points.last());
        let covered = ends.map_or(0.0, |(first, last)| last.end - first.end);
        let span = SPANS.into_iter().find(|span| *span >= covered);
        let end = points.last().map_or(0.0, |last| last.end);
        Self {
            points,
            end,
            span: span.unwrap_or(covered),
        }
    }

    fn plots(&self, overview: &Overview) -> Html {
        let flush = |point: &Point| {
            let counters = point.counters;
            counters.flush_microseconds as f64 / 1000.0 / counters.flushes.max(1) as f64
        };
        let memory = format!("of {}", bytes(overview.memory_bytes as f64));
        let total =
            |one: &Point| Share::total(&overview.shares, self.end - one.end + one.seconds / 2.0);
        // These end with the figures of their cards.
        let lag: Option<u64> = overview
            .mirrors
            .iter()
            .map(|(one, _)| one.number("lag_records"))
            .sum();
        let lag_noun = records_noun(lag);
        let lag = lag.map(|lag| (lag as f64, crate::units::count(lag)));
        let rate = overview.intake.records_per_second;
        // An interval without a flush has no flush time.
        let points = self
            .points
            .iter()
            .filter(|one| one.counters.flushes > 0)
            .copied()
            .collect();
        let flushed = Self { points, ..*self };
        html! {
            (self.line("Records in", "a second", short, |one| total(one).0, Some((rate, short(rate)))))
            (self.line("Not yet at the centre", lag_noun, short, |one| total(one).1 as f64, lag))
            (self.link(!overview.mirrors.is_empty(), |one| total(one).2))
            (flushed.line("Flush time", "on average", |ms| format!("{} ms", rounded(ms)), flush, None))
            (self.line("Memory", &memory, bytes, |one| one.gauges.memory_bytes as f64, None))
            (self.line("Disk", "of logs", bytes, |one| one.gauges.disk_bytes as f64, None))
        }
    }

    fn x(&self, time: f64) -> f64 {
        (1.0 - (self.end - time) / self.span).max(0.0)
    }

    fn frame(&self) -> Plot {
        let ago = |seconds| format!("−{}", duration(seconds));
        Plot {
            x_labels: [ago(self.span), ago(self.span / 2.0), "now".to_owned()],
            ..Plot::default()
        }
    }

    fn line(
        &self,
        title: &str,
        unit: &str,
        show: fn(f64) -> String,
        of: impl Fn(&Point) -> f64,
        present: Option<(f64, String)>,
    ) -> Html {
        let (present, caption) = present.unzip();
        let highest = self
            .points
            .iter()
            .map(&of)
            .chain(present)
            .fold(0.0, f64::max);
        let top = if highest > 0.0 {
            round_up(highest)
        } else {
            2.0
        };
        let first = self
            .points
            .first()
            .map(|one| (one.end - one.seconds, of(one)));
        let values = first
            .into_iter()
            .chain(self.points.iter().map(|one| (one.end, of(one))))
            .chain(first.and(present).map(|value| (self.end, value)));
        let plot = Plot {
            y_labels: ["0".to_owned(), show(top / 2.0), show(top)],
            lines: vec![
                values
                    .map(|(time, value)| (self.x(time), value / top))
                    .collect(),
            ],
            is_filled: true,
            ..self.frame()
        };
        let latest = caption.or_else(|| self.points.last().map(|one| show(of(one))));
        let latest = latest.unwrap_or_else(|| "–".to_owned());
        html! {
            figure {
                figcaption { (title) span { b { (latest) } " " (unit) } }
                (plot.render(&format!("{title}: now {latest}, at most {}", show(highest))))
            }
        }
    }

    fn link(&self, has_mirror: bool, of: impl Fn(&Point) -> Link) -> Html {
        let mut plot = self.frame();
        let mut down_seconds = 0.0;
        for run in self.points.chunk_by(|one, next| of(one) == of(next)) {
            let Some((first, last)) = run.first().zip(run.last()) else {
                continue;
            };
            let start = first.end - first.seconds;
            let colour = match of(first) {
                Link::Absent => continue,
                Link::Up => 0,
                Link::Held => 1,
                Link::Down => {
                    down_seconds += last.end - start;
                    2
                }
            };
            plot.bands.push((self.x(start), self.x(last.end), colour));
        }
        html! {
            figure {
                figcaption {
                    "Link"
                    @if has_mirror {
                        span.legend { i.ok { "up" } i.warning { "held" } i.failed { "down" } }
                    } @else {
                        span { "no mirror" }
                    }
                }
                (plot.render(&format!("Link: down for {}", duration(down_seconds))))
            }
        }
    }
}
