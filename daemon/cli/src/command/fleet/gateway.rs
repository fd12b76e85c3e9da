//! One gateway as its last status record describes it.
//!
//! Layout            `docs/formats/fleet-status.md`.

use fleet::renewal;
use fleet::rollout::{Backlog, Level, NodeStatus};
use health::wear::Life;
use kafka_lite::record_batch::Record;
use serde_json::Value;

/// Characters that are kept of each text. Any gateway may write anything.
const TEXT_CHARS_MAX: usize = 200;

/// Larger values are no status records.
const VALUE_BYTES_MAX: usize = 16 << 10;

/// Offset of a clock that is worth a warning. It includes the record's time on a slow link.
const CLOCK_OFFSET_SECONDS_MAX: u64 = 120;

/// Uptime below which the writes of the start would dominate a daily rate.
const WEAR_UPTIME_SECONDS_MIN: u64 = 600;

/// Seconds by which an uptime may be off, from rounding and the time on the link.
const UPTIME_TOLERANCE_SECONDS: u64 = 2;

/// The age from which the lag of release 0.4.0 counts as overdue. It does not report its linger.
const OVERDUE_SECONDS_MIN: u64 = 60;

/// Another gateway that reports under the same site and node.
#[derive(Clone, Debug)]
struct Twin {
    host: Option<String>,
    /// When it counts as gone, unless it reports again.
    until_ms: i64,
}

/// How a gateway is, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum State {
    Silent,
    Error,
    Warning,
    Ok,
}

impl State {
    pub(super) const ALL: [Self; 4] = [Self::Silent, Self::Error, Self::Warning, Self::Ok];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Silent => "silent",
            Self::Error => "error",
            Self::Warning => "warning",
            Self::Ok => "ok",
        }
    }
}

/// A single gateway, or one node of a cluster.
#[derive(Clone, Debug)]
pub(super) struct Gateway {
    pub(super) site: String,
    pub(super) node: u32,
    /// The name of the machine, which 0.3.0 does not send.
    pub(super) host: Option<String>,
    /// The revision of the applied site settings; 0 for those of the files.
    pub(super) revision: Option<u64>,
    /// The serial of the last order that has put settings in force.
    pub(super) serial: Option<u64>,
    /// Whether the settings were changed at the site since that order.
    pub(super) is_changed_locally: Option<bool>,
    /// How far it is with its bundle. Release 0.4.0 does not send it.
    pub(super) renewal: Option<renewal::Status>,
    /// When the first of its certificates expires, in seconds since 1970.
    pub(super) expiry_seconds: Option<u64>,
    lacks_settings: bool,
    /// Differs between processes. Release 0.4.0 does not send it.
    run: Option<u64>,
    twin: Option<Twin>,
    overdue: Backlog,
    /// The number of findings that need attention.
    problems: u64,
    /// The record's timestamp, which the centre has set.
    pub(super) seen_ms: i64,
    pub(super) version: String,
    health: State,
    reported_problem: Option<String>,
    ttl_seconds: u64,
    pub(super) uptime_seconds: Option<u64>,
    pub(super) lag_records: Option<u64>,
    pub(super) lag_seconds: Option<u64>,
    pub(super) missing_records: Option<u64>,
    pub(super) month_bytes: Option<u64>,
    pub(super) disk_bytes: Option<u64>,
    pub(super) disk_free_bytes: Option<u64>,
    pub(super) written_bytes: Option<u64>,
    pub(super) flash: Option<Life>,
    /// Positive if its clock is ahead of the centre's.
    pub(super) clock_offset_seconds: Option<i64>,
    pub(super) is_clock_synchronized: Option<bool>,
}

/// The site and the node of a record's key.
pub(super) fn decode_key(key: &[u8]) -> Option<(String, u32)> {
    let (site, node) = std::str::from_utf8(key).ok()?.rsplit_once('/')?;
    Some((plain(site), node.parse().ok()?))
}

/// Bounded text without the characters that would steer a terminal.
fn plain(text: &str) -> String {
    let replace = |one: char| if one.is_control() { '\u{fffd}' } else { one };
    text.chars().take(TEXT_CHARS_MAX).map(replace).collect()
}

fn decode_flash(value: &Value) -> Option<Life> {
    let mut life: Life = serde_json::from_value(value.clone()).ok()?;
    life.card.kind = plain(&life.card.kind);
    Some(life)
}

fn decode_renewal(value: &Value) -> Option<renewal::Status> {
    let mut status: renewal::Status = serde_json::from_value(value.clone()).ok()?;
    status.name = status.name.as_deref().map(plain);
    Some(status)
}

fn decode_overdue(value: &Value) -> Option<Backlog> {
    let backlog = |records: &str, age: &str| {
        Some(Backlog {
            records: value.get(records)?.as_u64()?,
            age_seconds: value.get(age)?.as_u64()?,
        })
    };
    if value.get("run").is_some() {
        return backlog("overdue", "overdue_age");
    }
    backlog("lag", "lag_age").filter(|lag| lag.age_seconds >= OVERDUE_SECONDS_MIN)
}

impl Gateway {
    /// `None` if the record is not a status record of format 1.
    pub(super) fn decode(record: &Record<'_>) -> Option<Self> {
        let (site, node) = decode_key(record.key?)?;
        let bytes = record.value.filter(|one| one.len() <= VALUE_BYTES_MAX)?;
        let value: Value = serde_json::from_slice(bytes).ok()?;
        let number = |field: &str| value.get(field).and_then(Value::as_u64);
        let text = |field: &str| value.get(field).and_then(Value::as_str).map(plain);
        if number("v") != Some(1) {
            return None;
        }
        let mut headers = record.headers;
        let clock = headers.find(|header| header.key == mirror::CLOCK_HEADER);
        let clock = clock.and_then(|header| std::str::from_utf8(header.value?).ok());
        let clock_ms = clock.and_then(|clock| clock.parse::<i64>().ok());
        let offset_ms = clock_ms.map(|clock_ms| clock_ms.saturating_sub(record.timestamp));
        Some(Self {
            site,
            node,
            host: text("host"),
            revision: number("revision"),
            serial: number("serial"),
            is_changed_locally: value.get("changed").and_then(Value::as_bool),
            lacks_settings: value.get("lacks_settings") == Some(&Value::Bool(true)),
            renewal: value.get("renewal").and_then(decode_renewal),
            expiry_seconds: number("expiry"),
            run: number("run"),
            twin: None,
            overdue: decode_overdue(&value).unwrap_or_default(),
            problems: number("problems").unwrap_or(0),
            seen_ms: record.timestamp,
            version: text("version")?,
            health: match text("health")?.as_str() {
                "ok" => State::Ok,
                "error" => State::Error,
                _ => State::Warning,
            },
            reported_problem: text("problem"),
            ttl_seconds: number("ttl")?,
            uptime_seconds: number("uptime"),
            lag_records: number("lag"),
            lag_seconds: number("lag_age"),
            missing_records: number("lost"),
            month_bytes: number("month"),
            disk_bytes: number("disk"),
            disk_free_bytes: number("free"),
            written_bytes: number("written"),
            flash: value.get("flash").and_then(decode_flash),
            clock_offset_seconds: offset_ms.map(|ms| ms.saturating_add(500).div_euclid(1000)),
            is_clock_synchronized: value.get("ntp").and_then(Value::as_bool),
        })
    }

    /// Compares it with the previous record of its key. After a restart or a replacement, the new
    /// process has started after that record. One that was already running is a second gateway.
    pub(super) fn follow(&mut self, previous: &Self) {
        let is_other_process = match (self.run, previous.run) {
            (None, None) => {
                self.host != previous.host || self.uptime_seconds < previous.uptime_seconds
            }
            (own, other) => own != other,
        };
        let gap_seconds = previous.age_seconds(self.seen_ms) + UPTIME_TOLERANCE_SECONDS;
        let was_running =
            self.seen_ms >= previous.seen_ms && self.uptime_seconds > Some(gap_seconds);
        let twin = if is_other_process && was_running {
            let ttl_ms = previous.ttl_seconds.saturating_mul(1000);
            Some(Twin {
                host: previous.host.clone(),
                until_ms: previous.seen_ms.saturating_add_unsigned(ttl_ms),
            })
        } else {
            previous.twin.clone()
        };
        self.twin = twin.filter(|twin| self.seen_ms <= twin.until_ms);
        if let Some(twin) = &self.twin {
            let mut hosts =
                [&self.host, &twin.host].map(|host| host.as_deref().unwrap_or("unknown"));
            hosts.sort_unstable();
            let [first, second] = hosts;
            self.reported_problem = Some(format!(
                "two gateways report under this name (hosts {first} and {second}); give each its \
                 own site"
            ));
            self.health = self.health.min(State::Warning);
            self.problems = self.problems.saturating_add(1);
        }
    }

    pub(super) fn age_seconds(&self, now_ms: i64) -> u64 {
        u64::try_from(now_ms.saturating_sub(self.seen_ms).div_euclid(1000)).unwrap_or(0)
    }

    pub(super) fn state(&self, now_ms: i64) -> State {
        if self.age_seconds(now_ms) > self.ttl_seconds {
            return State::Silent;
        }
        match self.wrong_clock_seconds() {
            Some(_) => self.health.min(State::Warning),
            None => self.health,
        }
    }

    /// The last that is known, also of a silent gateway.
    pub(super) fn problem(&self) -> Option<String> {
        let of_clock = |seconds: u64| format!("the clock is off by {}", super::short(seconds));
        let reported = self.reported_problem.clone();
        reported.or_else(|| self.wrong_clock_seconds().map(of_clock))
    }

    /// Where the site settings in force are from.
    pub(super) fn settings(&self) -> Option<String> {
        let source = self.revision.map(|revision| match revision {
            0 => "files".to_owned(),
            _ => format!("revision {revision}"),
        });
        match (self.serial, self.is_changed_locally) {
            (Some(serial), Some(true)) => Some(format!("changed since order {serial}")),
            (Some(serial), _) => Some(format!("order {serial}")),
            (None, _) => source,
        }
    }

    /// What a rollout judges. A record that does not count losses is no evidence of health.
    pub(super) fn for_rollout(&self, now_ms: i64) -> Option<NodeStatus> {
        Some(NodeStatus {
            node: self.node,
            seen_ms: self.seen_ms,
            is_silent: self.state(now_ms) == State::Silent,
            level: match self.health {
                State::Ok => Level::Ok,
                State::Warning => Level::Warning,
                State::Error | State::Silent => Level::Error,
            },
            problems: self.problems,
            problem: self.reported_problem.clone(),
            lost_records: self.missing_records?,
            serial: self.serial,
            is_changed_locally: self.is_changed_locally == Some(true),
            lacks_settings: self.lacks_settings,
            backlog: self.overdue,
            renewal: self.renewal.clone(),
            ttl_seconds: self.ttl_seconds,
        })
    }

    fn wrong_clock_seconds(&self) -> Option<u64> {
        let seconds = self.clock_offset_seconds?.unsigned_abs();
        (seconds > CLOCK_OFFSET_SECONDS_MAX).then_some(seconds)
    }

    pub(super) fn disk_percent(&self) -> Option<u64> {
        let used = self.disk_bytes?.saturating_sub(self.disk_free_bytes?);
        used.saturating_mul(100).checked_div(self.disk_bytes?)
    }

    pub(super) fn flash_life_seconds(&self) -> Option<u64> {
        Some(self.flash.as_ref()?.estimate?.life_seconds)
    }

    /// The mean since the gateway's process started.
    pub(super) fn written_bytes_per_day(&self) -> Option<u64> {
        let uptime = self.uptime_seconds?;
        let per_second = self.written_bytes?.checked_div(uptime)?;
        (uptime >= WEAR_UPTIME_SECONDS_MIN).then(|| per_second.saturating_mul(86_400))
    }
}
