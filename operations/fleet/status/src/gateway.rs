//! One gateway as its last status record describes it.
//!
//! Layout            `docs/formats/fleet-status.md`.

use std::cmp::Reverse;

use fleet::refusal::RefusedOrder;
use fleet::renewal;
use fleet::rollout::{Backlog, Level, NodeStatus};
use health::text::duration;
use health::wear::Life;
use health::{Finding, Status};
use serde_json::Value;

use crate::findings::{mark_cut, select, shorten};
use crate::limits::{PROBLEM_BYTES_MAX, TEXT_CHARS_MAX, VALUE_BYTES_MAX};
use crate::observation::seconds;
use crate::{NewestOrder, Observation, OrderState, Settings};

/// The name of the one problem that a release before 0.7.0 sends.
const UNNAMED_PROBLEM: &str = "other";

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
pub enum State {
    /// Its next record is overdue.
    Silent,
    /// A check has failed.
    Error,
    /// A check warns.
    Warning,
    /// The centre cannot be read, or it has not reported since that was so.
    Unknown,
    /// All is well.
    Ok,
}

impl State {
    /// The worst first.
    pub const ALL: [Self; 5] = [
        Self::Silent,
        Self::Error,
        Self::Warning,
        Self::Unknown,
        Self::Ok,
    ];

    /// Its name in tables, JSON and metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Silent => "silent",
            Self::Error => "error",
            Self::Warning => "warning",
            Self::Unknown => "unknown",
            Self::Ok => "ok",
        }
    }
}

/// A single gateway, or one node of a cluster.
#[derive(Clone, Debug)]
pub struct Gateway {
    /// The name of its site.
    pub site: String,
    /// Its `fleet.site`, if that is another name.
    fleet_site: Option<String>,
    /// The mirror that sends its records, which 0.8.0 does not name.
    pub(crate) mirror: Option<String>,
    /// That mirror, if an order has paused it since the record.
    pub(crate) paused_mirror: Option<String>,
    /// The refusal that it reports, which 0.8.0 does not.
    pub(crate) refusal: Option<RefusedOrder>,
    /// What the centre concludes from that and from the topic of orders.
    pub(crate) order: Option<NewestOrder>,
    /// Its node id.
    pub node: u32,
    /// The name of the machine, which 0.3.0 does not send.
    pub host: Option<String>,
    /// The revision of the applied site settings; 0 for those of the files.
    pub revision: Option<u64>,
    /// The serial of the last order that has put settings in force.
    pub serial: Option<u64>,
    /// Whether the settings were changed at the site since that order.
    pub is_changed_locally: Option<bool>,
    /// How far it is with its bundle. Release 0.4.0 does not send it.
    pub renewal: Option<renewal::Status>,
    /// Each transform with a module, and the start of that module's hash.
    pub modules: Vec<(String, String)>,
    /// When the first of its certificates expires, in seconds since 1970.
    expiry_seconds: Option<u64>,
    pub(crate) lacks_settings: bool,
    /// Differs between processes. Release 0.4.0 does not send it.
    run: Option<u64>,
    twin: Option<Twin>,
    overdue: Backlog,
    /// The number of findings that need attention, without a refusal.
    problems: u64,
    /// The record's timestamp, which the centre has set.
    pub seen_ms: i64,
    /// Its release.
    pub version: String,
    /// Without a refusal.
    health: State,
    /// What it reports, and what only the centre can see: a second gateway and a wrong clock.
    pub findings: Vec<Finding>,
    /// The number of further findings, which its record only counts.
    pub omitted_findings: u64,
    /// Its release sends only the start of its worst problem.
    pub(crate) has_only_problem: bool,
    ttl_seconds: u64,
    /// Since its mirror started.
    pub uptime_seconds: Option<u64>,
    /// The records that the centre does not have yet.
    pub lag_records: Option<u64>,
    /// The age of the oldest of them.
    pub lag_seconds: Option<u64>,
    /// The records that will never reach the centre.
    pub missing_records: Option<u64>,
    /// On its link in this month.
    pub month_bytes: Option<u64>,
    /// The size of its data directory's file system.
    pub disk_bytes: Option<u64>,
    /// The free space of that file system.
    pub disk_free_bytes: Option<u64>,
    /// To its data directory, by this process.
    pub written_bytes: Option<u64>,
    /// Only if it is on flash.
    pub flash: Option<Life>,
    /// Positive if its clock is ahead of the centre's.
    pub clock_offset_seconds: Option<i64>,
    /// Whether a time service keeps its clock.
    pub is_clock_synchronized: Option<bool>,
}

/// The site and the node of a record's key.
#[must_use]
pub fn decode_key(key: &[u8]) -> Option<(String, u32)> {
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

fn decode_refusal(value: &Value) -> Option<RefusedOrder> {
    let mut refusal: RefusedOrder = serde_json::from_value(value.clone()).ok()?;
    refusal.reason = shorten(&refusal.reason, fleet::limits::REASON_BYTES_MAX);
    Some(refusal)
}

fn decode_modules(value: &Value) -> Vec<(String, String)> {
    let listed = value.get("modules").and_then(Value::as_object);
    let decode = |(name, hash): (&String, &Value)| Some((plain(name), plain(hash.as_str()?)));
    listed.into_iter().flatten().filter_map(decode).collect()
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

/// The findings of a record, and how many of them are valid.
fn decode_findings(value: &Value) -> (Vec<Finding>, usize) {
    let listed = value.get("findings").and_then(Value::as_array);
    let decode = |item: &Value| serde_json::from_value(item.clone()).ok();
    let mut checks: Vec<Finding> = listed.into_iter().flatten().filter_map(decode).collect();
    checks.retain(Finding::needs_attention);
    (select(&checks), checks.len())
}

/// The only finding of a release before 0.7.0, which may have cut it inside a word.
fn decode_problem(problem: String, health: State) -> Finding {
    Finding {
        name: UNNAMED_PROBLEM.to_owned(),
        status: match health {
            State::Error => Status::Failed,
            State::Silent | State::Warning | State::Unknown | State::Ok => Status::Warning,
        },
        detail: match problem.chars().count() == PROBLEM_BYTES_MAX {
            true => mark_cut(&problem),
            false => problem,
        },
        advice: None,
    }
}

impl Gateway {
    /// `None` if the record is not a status record of format 1. `seen_ms` is its timestamp, and
    /// `clock_ms` the gateway's clock in its header.
    #[must_use]
    pub fn decode(key: &[u8], bytes: &[u8], seen_ms: i64, clock_ms: Option<i64>) -> Option<Self> {
        let (site, node) = decode_key(key)?;
        if bytes.len() > VALUE_BYTES_MAX {
            return None;
        }
        let value: Value = serde_json::from_slice(bytes).ok()?;
        let number = |field: &str| value.get(field).and_then(Value::as_u64);
        let text = |field: &str| value.get(field).and_then(Value::as_str).map(plain);
        if number("v") != Some(1) {
            return None;
        }
        let health = match text("health")?.as_str() {
            "ok" => State::Ok,
            "error" => State::Error,
            _ => State::Warning,
        };
        let problems = number("problems").unwrap_or(0);
        let (mut findings, listed_count) = decode_findings(&value);
        let only_problem = text("problem").filter(|_| findings.is_empty());
        let has_only_problem = only_problem.is_some();
        findings.extend(only_problem.map(|problem| decode_problem(problem, health)));
        let total_count = problems.max(listed_count as u64);
        let offset_ms = clock_ms.map(|clock_ms| clock_ms.saturating_sub(seen_ms));
        let mut gateway = Self {
            site,
            fleet_site: text("fleet_site"),
            mirror: text("mirror"),
            paused_mirror: None,
            refusal: value.get("refusal").and_then(decode_refusal),
            order: None,
            node,
            host: text("host"),
            revision: number("revision"),
            serial: number("serial"),
            is_changed_locally: value.get("changed").and_then(Value::as_bool),
            lacks_settings: value.get("lacks_settings") == Some(&Value::Bool(true)),
            renewal: value.get("renewal").and_then(decode_renewal),
            modules: decode_modules(&value),
            expiry_seconds: number("expiry"),
            run: number("run"),
            twin: None,
            overdue: decode_overdue(&value).unwrap_or_default(),
            problems,
            seen_ms,
            version: text("version")?,
            health,
            omitted_findings: total_count.saturating_sub(findings.len() as u64),
            findings,
            has_only_problem,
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
        };
        gateway.remove_refusal();
        gateway.findings.extend(gateway.clock_finding());
        Some(gateway)
    }

    /// Takes its own warning about a refusal out of its health. A rollout does not count that, and
    /// the centre may know of a later order.
    fn remove_refusal(&mut self) {
        let is_refusal = |finding: &Finding| finding.name == fleet::refusal::CHECK;
        let warns = (self.refusal.as_ref()).is_some_and(|refusal| !refusal.is_superseded);
        if let Some(index) = self.findings.iter().position(is_refusal) {
            self.findings.remove(index);
        } else if warns && self.omitted_findings > 0 {
            self.omitted_findings -= 1;
        } else {
            return;
        }
        self.problems = self.problems.saturating_sub(1);
        if self.findings.is_empty() && self.omitted_findings == 0 {
            self.health = State::Ok;
        }
    }

    /// The name of its site in orders.
    #[must_use]
    pub fn fleet_site(&self) -> &str {
        self.fleet_site.as_deref().unwrap_or(&self.site)
    }

    /// Compares it with the previous record of its key. After a restart or a replacement, the new
    /// process has started after that record. One that was already running is a second gateway.
    pub fn follow(&mut self, previous: &Self) {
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
            let detail = format!(
                "two gateways report under this name (hosts {first} and {second}); give each its \
                 own site"
            );
            let advice = "switch off the copy, empty its data directory, and install the bundle \
                          of its own site on it";
            let finding = Finding::warning("duplicate name", detail).advise(advice);
            self.findings.insert(0, finding);
            self.health = self.health.min(State::Warning);
            self.problems = self.problems.saturating_add(1);
        }
    }

    /// The time since its last record.
    #[must_use]
    pub fn age_seconds(&self, now_ms: i64) -> u64 {
        seconds(now_ms.saturating_sub(self.seen_ms))
    }

    /// How it is, as far as the reads of the centre tell.
    #[must_use]
    pub fn state(&self, observation: &Observation) -> State {
        if observation.observed_seconds(self.seen_ms) > self.ttl_seconds {
            return State::Silent;
        }
        if !observation.is_current() {
            return State::Unknown;
        }
        let has_refused = self.order_state(observation) == Some(OrderState::Refused);
        let at_best = if has_refused || self.wrong_clock_seconds().is_some() {
            State::Warning
        } else if observation.confirms(self.seen_ms, self.ttl_seconds) {
            State::Ok
        } else {
            State::Unknown
        };
        self.health.min(at_best)
    }

    /// A sort key that puts the worst first: by state, then by lag.
    #[must_use]
    pub fn urgency(&self, observation: &Observation) -> impl Ord + use<> {
        (
            self.state(observation),
            Reverse((self.lag_seconds, self.lag_records)),
        )
    }

    /// The first of its findings, also if it is silent.
    #[must_use]
    pub fn problem(&self) -> Option<&str> {
        self.findings.first().map(|finding| finding.detail.as_str())
    }

    /// Where the site settings in force are from. The result of an order precedes the next record.
    #[must_use]
    pub fn settings(&self) -> Option<Settings> {
        if let Some(order) = &self.order
            && order.state == OrderState::InForce
        {
            return order.serial.map(Settings::Order);
        }
        match (self.serial, self.is_changed_locally, self.revision) {
            (Some(serial), Some(true), _) => Some(Settings::ChangedSince(serial)),
            (Some(serial), _, _) => Some(Settings::Order(serial)),
            (None, _, Some(0)) => Some(Settings::Files),
            (None, _, Some(revision)) => Some(Settings::Revision(revision)),
            (None, _, None) => None,
        }
    }

    /// What a rollout judges. A record that does not count losses is no evidence of health.
    #[must_use]
    pub fn for_rollout(&self, now_ms: i64) -> Option<NodeStatus> {
        // A download is a part of the change, and a status record may still show it afterwards.
        let is_download = |finding: &&Finding| finding.name == health::orders::MODULES_CHECK;
        let download = self.findings.iter().find(is_download);
        let problems = self.problems.saturating_sub(download.is_some().into());
        let worst = self.findings.iter().find(|finding| !is_download(finding));
        Some(NodeStatus {
            node: self.node,
            seen_ms: self.seen_ms,
            is_silent: self.age_seconds(now_ms) > self.ttl_seconds,
            level: match self.health {
                State::Ok => Level::Ok,
                State::Warning if download.is_some() && problems == 0 => Level::Ok,
                State::Warning => Level::Warning,
                State::Error | State::Silent | State::Unknown => Level::Error,
            },
            problems,
            problem: worst.map(|finding| finding.detail.clone()),
            awaited_module: download.map(|finding| finding.detail.clone()),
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

    fn clock_finding(&self) -> Option<Finding> {
        let detail = format!(
            "the clock is off by {}",
            duration(self.wrong_clock_seconds()?)
        );
        let advice = "give the gateway a time server that it can reach";
        Some(Finding::warning("clock", detail).advise(advice))
    }

    /// When the first of its certificates expires.
    #[must_use]
    pub fn expiry_ms(&self) -> Option<i64> {
        Some(
            i64::try_from(self.expiry_seconds?)
                .ok()?
                .saturating_mul(1000),
        )
    }

    /// The used part of its file system.
    #[must_use]
    pub fn disk_percent(&self) -> Option<u64> {
        let used = self.disk_bytes?.saturating_sub(self.disk_free_bytes?);
        used.saturating_mul(100).checked_div(self.disk_bytes?)
    }

    /// The estimated life of its card.
    #[must_use]
    pub fn flash_life_seconds(&self) -> Option<u64> {
        Some(self.flash.as_ref()?.estimate?.life_seconds)
    }

    /// The mean since the gateway's process started.
    #[must_use]
    pub fn written_bytes_per_day(&self) -> Option<u64> {
        let uptime = self.uptime_seconds?;
        let per_second = self.written_bytes?.checked_div(uptime)?;
        (uptime >= WEAR_UPTIME_SECONDS_MIN).then(|| per_second.saturating_mul(86_400))
    }
}
