//! Follows the counters of a node, for the warnings that need their past.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::incidents::{Incidents, LimitFacts, Reading, Reported};
use crate::links::Mirror;
use crate::outlook::{self, Month, Trend};
use crate::wear::Wear;
use crate::{Facts, Finding, logins};

/// Describes the limit with a name.
pub type DescribeLimit = fn(&str) -> Option<LimitFacts>;

/// The recent past. All times are those since the start of the process.
#[derive(Clone, Debug)]
pub struct Watch {
    /// Refusals and losses. They are also sampled for each verdict, so that they show at once.
    pub incidents: Incidents,
    /// The writes, if the data directory is on flash.
    pub wear: Wear,
    describe: DescribeLimit,
    log_bytes: Trend,
    lag_bytes: Trend,
    /// By the name of the mirror.
    link_bytes: BTreeMap<String, Trend>,
}

impl Watch {
    /// Without a past.
    pub fn new(describe: DescribeLimit) -> Self {
        Self {
            incidents: Incidents::default(),
            wear: Wear::default(),
            describe,
            log_bytes: Trend::default(),
            lag_bytes: Trend::default(),
            link_bytes: BTreeMap::new(),
        }
    }

    /// Takes a periodic sample of all shards, with the size of all logs.
    pub fn handle_sample(&mut self, now: Duration, readings: &[Reading<'_>], log_bytes: u64) {
        self.incidents.handle_sample(now, readings.iter().copied());
        let now = now.as_secs_f64();
        self.log_bytes.handle_sample(now, log_bytes);
        self.lag_bytes.handle_sample(now, lag_bytes(readings));
        for (mirror, bytes) in by_mirror(readings, "sluice_mirror_month_bytes") {
            let trend = self.link_bytes.entry(mirror.to_owned()).or_default();
            trend.handle_sample(now, bytes);
        }
    }

    pub(crate) fn examine(&self, facts: &Facts) -> Vec<Finding> {
        let (process, now) = (&facts.process, facts.process.uptime);
        let logins = logins::examine(process, self.incidents.has_failing_logins(now));
        let reported = Reported {
            logins: !logins.is_empty(),
            transforms: facts
                .shards
                .first()
                .map_or(&[], |shard| &shard.forwarding.transforms_with_dead_letters),
            drops: (facts.shards.iter()).any(|shard| !shard.mqtt_intake.drops.is_empty()),
        };
        let describe = |name: &str| {
            let mut limit = (self.describe)(name)?;
            if process.hides_clients {
                limit.example.clear();
            }
            Some(limit)
        };
        let mut findings = self.incidents.findings(now, describe, reported);
        findings.extend(logins);
        if let Some(disk) = &facts.disk {
            findings.extend(outlook::of_disk(disk, &self.log_bytes, &self.lag_bytes));
        }
        findings.extend(
            facts
                .process
                .card
                .iter()
                .map(|card| self.wear.examine(card, process.hides_clients)),
        );
        findings
    }

    pub(crate) fn of_cap(&self, mirror: &Mirror, now_ms: i64) -> Option<Finding> {
        let month = Month {
            mirror: &mirror.name,
            used_bytes: mirror.month_bytes,
            cap_bytes: mirror.month_bytes_max?,
            is_waiting: mirror.uplink.link == "waiting",
        };
        let empty = Trend::default();
        let link = self.link_bytes.get(month.mirror).unwrap_or(&empty);
        outlook::of_month(month, link, now_ms)
    }
}

/// The lag of the mirror that has the most.
pub fn lag_bytes(readings: &[Reading<'_>]) -> u64 {
    let lags = by_mirror(readings, "sluice_mirror_lag_bytes");
    lags.into_values().max().unwrap_or(0)
}

fn by_mirror<'a>(readings: &'a [Reading<'_>], metric: &str) -> BTreeMap<&'a str, u64> {
    let mut totals = BTreeMap::new();
    for one in readings.iter().filter(|one| one.metric == metric) {
        *totals.entry(one.name()).or_default() += one.value;
    }
    totals
}
