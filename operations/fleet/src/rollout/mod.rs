//! A change of settings at many sites: first at a few, and at the others only if those stay well.
//!
//! A rollout keeps no state of its own. Each order names its rollout, and an order to one of the
//! first sites holds that site's earlier health, so a second run reaches the same verdict.
//!
//! Invariants        1. no other site gets an order until every first site has applied its file,
//!                      and has reported after the watch that it is no worse than before.
//!                   2. a site without a current status record is never chosen as a first site.
//!                   3. a site where the file changes nothing does not count as a first site.

mod backlog;
mod exchange;
mod site;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kafka_lite::order::StableSort;
use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};
use thiserror::Error;

pub use self::backlog::Backlog;
use self::backlog::{BacklogHistory, Trend};
pub use self::site::{Health, Level, NodeStatus, Site};
use crate::order::{Order, Slot};

/// The place of an order in a rollout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stage {
    /// A hash of all sites and files of the rollout.
    pub id: String,
    /// Only for one of the first sites: its health before the order.
    pub before: Option<Health>,
}

/// The flags of `sluice fleet apply`.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The number of first sites; `None` sends the order to all sites at once.
    pub first: Option<usize>,
    /// How long the first sites are watched after their results.
    pub watch: Duration,
    /// How long a site may take to respond.
    pub timeout: Duration,
}

/// Why a rollout has stopped before the remaining sites.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Stop {
    /// No site can be among the first.
    #[error("none of the sites that need the change has a current status record")]
    NobodyOnline,
    /// A first site cannot get its order.
    #[error("{0} is a first site, and the centre lacks its modules")]
    Withheld(String),
    /// A first site has not applied its file.
    #[error("{0} has refused the settings")]
    Refused(String),
    /// A first site has not responded in time.
    #[error("{0} has not responded to its order")]
    NoResult(String),
    /// A node of a first site no longer sends status records.
    #[error("{0} has fallen silent")]
    Silent(String),
    /// A first site has more problems than before, or worse ones.
    #[error("{0} has become worse: {1}")]
    Worse(String, String),
    /// A first site reports other settings than those of its order.
    #[error("{0} does not run the settings of its order")]
    Replaced(String),
}

/// What the command does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Sign and publish these orders, each to the site at its index, and read them back.
    Publish(Vec<(usize, Order)>),
    /// Wait for the results of the sites at these indexes.
    AwaitResults(Vec<usize>),
    /// Watch the first sites for this much longer. At zero, their next status records are due.
    Watch(Duration),
    /// Give up.
    Stop(Stop),
    /// Every site has its order, and no further result is expected now.
    Done,
}

/// One run of a rollout. All its methods take the sites in the order of its orders.
#[derive(Debug)]
pub struct Rollout {
    id: String,
    options: Options,
    /// The order that each site is to have, without serial and stage.
    orders: Vec<Order>,
    /// The first sites, each with its earlier health.
    first: Vec<(usize, Health)>,
    /// The sites that this run has yet to publish to.
    unsent: Vec<usize>,
    /// The sites that must not get their order.
    withheld: BTreeSet<usize>,
    /// The sites that lacked the settings at the start.
    outstanding: Vec<usize>,
    /// Those, without the silent sites that an earlier run has already waited for.
    expected: Vec<usize>,
    /// By the index of a first site and the node.
    backlogs: BTreeMap<(usize, u32), BacklogHistory>,
    phase: Phase,
}

#[derive(Debug)]
enum Phase {
    Start,
    FirstResults {
        until: Duration,
    },
    Watch {
        until: Duration,
    },
    /// The first sites with `windows` were asked for their status, since they may send no record.
    Inquire {
        until: Duration,
    },
    /// Each other first site must report again; `seen` has the site, node and time of its old
    /// records.
    Confirm {
        seen: Vec<(usize, u32, i64)>,
        until: Duration,
    },
    Release,
    Results {
        until: Duration,
    },
}

impl Rollout {
    /// Starts or continues the rollout of `orders`, given what has been read of their sites.
    ///
    /// # Panics
    /// If there is not one site for each order.
    pub fn new(orders: Vec<Order>, sites: &[Site], options: Options) -> Self {
        assert_eq!(orders.len(), sites.len(), "one site for each order");
        let (mut unsent, mut outstanding, mut expected) = (Vec::new(), Vec::new(), Vec::new());
        for (index, (wanted, site)) in orders.iter().zip(sites).enumerate() {
            let (is_unsent, is_waiting) = (
                // Status records may be outdated: a local change can be what has stopped them.
                needs_order(wanted, site) || wanted.overwrite && options.first.is_none(),
                site.result(Slot::Settings).is_none(),
            );
            unsent.extend(is_unsent.then_some(index));
            outstanding.extend((is_unsent || is_waiting).then_some(index));
            expected.extend((is_unsent || is_waiting && !site.is_silent()).then_some(index));
        }
        Self {
            id: id_of(&orders),
            options,
            orders,
            first: Vec::new(),
            unsent,
            withheld: BTreeSet::new(),
            outstanding,
            expected,
            backlogs: BTreeMap::new(),
            phase: Phase::Start,
        }
    }

    /// The modules of the site at this index could not be written, so it gets no order. If it is
    /// a first site, the rollout stops. Call this before the first [`Self::poll`].
    pub fn withhold(&mut self, index: usize) {
        self.withheld.insert(index);
        self.expected.retain(|expected| *expected != index);
    }

    /// Whether the site at this index had its settings before this run.
    pub fn was_current(&self, index: usize) -> bool {
        self.outstanding.binary_search(&index).is_err()
    }

    /// The sites that have not been sent their order.
    pub fn unsent(&self) -> &[usize] {
        &self.unsent
    }

    /// The next step. The caller updates `sites` between two calls.
    pub fn poll(&mut self, now: Duration, sites: &[Site]) -> Step {
        self.note_backlogs(sites);
        loop {
            match self.advance(now, sites) {
                Ok(Some(step)) => return step,
                Ok(None) => {}
                Err(stop) => return Step::Stop(stop),
            }
        }
    }

    /// Returns a step, or moves to the next phase.
    fn advance(&mut self, now: Duration, sites: &[Site]) -> Result<Option<Step>, Stop> {
        let deadline = now + self.options.timeout;
        let first = Vec::from_iter(self.first.iter().map(|(index, _)| *index));
        let has_windows = |index: &usize| sites.get(*index).is_some_and(|site| site.has_windows);
        let (asked, reporting): (Vec<_>, Vec<_>) = first.iter().copied().partition(has_windows);
        self.phase = match &self.phase {
            Phase::Start => return self.start_first(deadline, sites),
            Phase::FirstResults { until } => {
                self.judge(sites)?;
                if let Some(step) = await_results(&first, sites, Slot::Settings, now >= *until)? {
                    return Ok(Some(step));
                }
                if select(&first, sites).any(|(_, site)| site.was_unaffected()) {
                    return self.start_first(deadline, sites);
                }
                let until = now + self.options.watch;
                Phase::Watch { until }
            }
            Phase::Watch { until } => {
                self.judge(sites)?;
                if now < *until {
                    return Ok(Some(Step::Watch(until.saturating_sub(now))));
                }
                self.phase = Phase::Inquire { until: deadline };
                return Ok(ask_for_status(&asked, sites));
            }
            Phase::Inquire { until } => {
                if let Some(step) = await_results(&asked, sites, Slot::Request, now >= *until)? {
                    return Ok(Some(step));
                }
                self.judge_responses(sites)?;
                Phase::Confirm {
                    seen: records_of(&reporting, sites),
                    until: deadline,
                }
            }
            Phase::Confirm { seen, until } => {
                self.judge(sites)?;
                if !is_confirmed(&reporting, sites, seen, now >= *until)?
                    || !self.judge_backlogs(sites)?
                {
                    return Ok(Some(Step::Watch(Duration::ZERO)));
                }
                Phase::Release
            }
            Phase::Release => {
                self.phase = Phase::Results { until: deadline };
                return Ok(self.publish(true));
            }
            Phase::Results { until } => {
                let waiting = awaited(&self.expected, sites, Slot::Settings);
                return Ok(Some(match waiting.is_empty() || now >= *until {
                    true => Step::Done,
                    false => Step::AwaitResults(waiting),
                }));
            }
        };
        Ok(None)
    }

    /// Chooses the first sites, and publishes the orders that they lack.
    fn start_first(&mut self, deadline: Duration, sites: &[Site]) -> Result<Option<Step>, Stop> {
        self.first = self.choose_first(sites)?;
        // Nothing is left to protect, but an earlier run may have ended badly.
        if self.outstanding.is_empty() {
            return self.judge(sites).map(|()| Some(Step::Done));
        }
        let mut first = self.first.iter().map(|(index, _)| *index);
        let withheld = first.find(|index| self.withheld.contains(index));
        if let Some(site) = withheld.and_then(|index| sites.get(index)) {
            return Err(Stop::Withheld(site.name.clone()));
        }
        self.phase = match self.first.is_empty() {
            true => Phase::Release,
            false => Phase::FirstResults { until: deadline },
        };
        Ok(self.publish(false))
    }

    /// The first sites that were chosen earlier stay the first, unless their file has changed
    /// nothing. The healthiest others fill their number, because a change for the worse shows best
    /// there.
    fn choose_first(&self, sites: &[Site]) -> Result<Vec<(usize, Health)>, Stop> {
        let stage_of = |site: &Site| {
            let stage = site.order(Slot::Settings)?.rollout.as_ref()?;
            (stage.id == self.id).then_some(stage.before)
        };
        let is_released = sites.iter().any(|site| stage_of(site) == Some(None));
        let Some(count) = self.options.first.filter(|_| !is_released) else {
            return Ok(Vec::new());
        };
        // An order that is sent again, because of a local change, may have an effect this time.
        let is_unsent = |index: &usize| self.unsent.binary_search(index).is_ok();
        let earlier = (sites.iter().enumerate())
            .filter(|(index, site)| is_unsent(index) || !site.was_unaffected())
            .filter_map(|(index, site)| Some((index, stage_of(site)??)));
        let mut first = Vec::from_iter(earlier);
        let mut candidates = Vec::from_iter(
            select(&self.unsent, sites)
                .filter(|(_, site)| stage_of(site).is_none() && site.health().nodes > 0)
                .map(|(index, site)| (index, site.health())),
        );
        let has_backlog = |site: &Site| site.live_nodes().any(|node| node.backlog.records > 0);
        candidates.stable_sort_by_key(|(index, health)| {
            (
                health.level,
                health.problems,
                sites.get(*index).is_some_and(has_backlog),
            )
        });
        candidates.truncate(count.saturating_sub(first.len()));
        first.append(&mut candidates);
        match first.is_empty() && !self.unsent.is_empty() {
            true => Err(Stop::NobodyOnline),
            false => Ok(first),
        }
    }

    /// The orders that the first sites lack, or with `is_release` those of all sites.
    fn publish(&mut self, is_release: bool) -> Option<Step> {
        let mut orders = Vec::new();
        for index in std::mem::take(&mut self.unsent) {
            let first = self.first.iter().find(|(first, _)| *first == index);
            let before = first.map(|(_, health)| *health);
            let is_due = (is_release || before.is_some()) && !self.withheld.contains(&index);
            match self.orders.get(index) {
                Some(order) if is_due => {
                    let mut order = order.clone();
                    let id = self.id.clone();
                    // A run without first sites proves nothing to a later one that has some.
                    order.rollout = self.options.first.map(|_| Stage { id, before });
                    orders.push((index, order));
                }
                Some(_) | None => self.unsent.push(index),
            }
        }
        (!orders.is_empty()).then_some(Step::Publish(orders))
    }

    fn note_backlogs(&mut self, sites: &[Site]) {
        for (index, _) in &self.first {
            let Some(site) = sites.get(*index) else {
                continue;
            };
            let serial = site.order(Slot::Settings).map(|order| order.serial);
            for node in site.live_nodes().filter(|node| node.serial == serial) {
                let history = self.backlogs.entry((*index, node.node)).or_default();
                history.handle_record(node.seen_ms, node.backlog);
            }
        }
    }

    /// Checks that no backlog has grown. Returns false if that takes further status records.
    fn judge_backlogs(&self, sites: &[Site]) -> Result<bool, Stop> {
        let mut is_known = true;
        for ((index, node), history) in &self.backlogs {
            let is_first = self.first.iter().any(|(first, _)| first == index);
            let Some(site) = sites.get(*index).filter(|_| is_first) else {
                continue;
            };
            let will_report = !site.has_windows && site.live_nodes().any(|live| live.node == *node);
            match history.trend() {
                Trend::KeepsUp => {}
                Trend::Unknown => is_known &= !will_report,
                Trend::Grows { from, to } => {
                    let detail =
                        format!("its backlog gets older, and has gone from {from} to {to} records");
                    return Err(Stop::Worse(site.name.clone(), detail));
                }
            }
        }
        Ok(is_known)
    }

    /// Checks the status of the first sites that were asked for it.
    fn judge_responses(&self, sites: &[Site]) -> Result<(), Stop> {
        for (index, before) in &self.first {
            let Some(site) = sites.get(*index).filter(|site| site.has_windows) else {
                continue;
            };
            let problems = site.requested_problems();
            let problems = problems.ok_or_else(|| Stop::NoResult(site.name.clone()))?;
            let count = problems.len() as u64;
            if let Some((level, detail)) = problems.into_iter().max()
                && (level, count) > (before.level, before.problems)
            {
                let detail = detail.replace(char::is_control, " ");
                return Err(Stop::Worse(site.name.clone(), detail));
            }
        }
        Ok(())
    }

    /// Checks that no first site has refused, fallen silent or become worse.
    fn judge(&self, sites: &[Site]) -> Result<(), Stop> {
        for (index, before) in &self.first {
            let Some(site) = sites.get(*index) else {
                continue;
            };
            let (name, now) = (site.name.clone(), site.health());
            if (site.result(Slot::Settings)).is_some_and(|result| !result.is_success()) {
                return Err(Stop::Refused(name));
            }
            if site.is_replaced(Slot::Settings) {
                return Err(Stop::Replaced(name));
            }
            if now.nodes < before.nodes && !site.has_windows {
                return Err(Stop::Silent(name));
            }
            if (now.level, now.problems) > (before.level, before.problems) {
                let worst = site
                    .live_nodes()
                    .max_by_key(|node| (node.level, node.problems));
                let problem = worst
                    .and_then(|node| node.problem.clone())
                    .unwrap_or_default();
                let detail = match now.problems {
                    0 | 1 => problem,
                    count => format!("it has {count} problems, such as: {problem}"),
                };
                return Err(Stop::Worse(name, detail));
            }
            if now.lost_records > before.lost_records {
                let count = now.lost_records - before.lost_records;
                return Err(Stop::Worse(name, format!("it has lost {count} records")));
            }
        }
        Ok(())
    }
}

/// The sites among `indexes` whose results are worth waiting for. A silent site is probably
/// offline, but if all are silent, the order may be the one that repairs them.
pub fn awaited(indexes: &[usize], sites: &[Site], slot: Slot) -> Vec<usize> {
    let are_all_silent = select(indexes, sites).all(|(_, site)| site.is_silent());
    let waiting = select(indexes, sites)
        .filter(|(_, site)| site.awaits_result(slot) && (are_all_silent || !site.is_silent()));
    waiting.map(|(index, _)| index).collect()
}

fn select<'a>(indexes: &'a [usize], sites: &'a [Site]) -> impl Iterator<Item = (usize, &'a Site)> {
    (indexes.iter()).filter_map(|index| Some((*index, sites.get(*index)?)))
}

/// `None` once no result of these sites is outstanding.
fn await_results(
    indexes: &[usize],
    sites: &[Site],
    slot: Slot,
    is_overdue: bool,
) -> Result<Option<Step>, Stop> {
    let mut waiting = Vec::new();
    for (index, site) in select(indexes, sites).filter(|(_, site)| site.awaits_result(slot)) {
        if is_overdue {
            return Err(Stop::NoResult(site.name.clone()));
        }
        waiting.push(index);
    }
    Ok((!waiting.is_empty()).then_some(Step::AwaitResults(waiting)))
}

fn ask_for_status(indexes: &[usize], sites: &[Site]) -> Option<Step> {
    let orders = select(indexes, sites)
        .map(|(index, site)| (index, Order::request(&site.name, "GET", "/status")));
    (!indexes.is_empty()).then(|| Step::Publish(orders.collect()))
}

fn records_of(indexes: &[usize], sites: &[Site]) -> Vec<(usize, u32, i64)> {
    let records = select(indexes, sites).flat_map(|(index, site)| {
        (site.live_nodes()).map(move |node| (index, node.node, node.seen_ms))
    });
    records.collect()
}

/// Whether every node has sent a record that is not in `seen`, with its order in force. A node that
/// sends none falls silent in the end.
fn is_confirmed(
    indexes: &[usize],
    sites: &[Site],
    seen: &[(usize, u32, i64)],
    is_overdue: bool,
) -> Result<bool, Stop> {
    let mut is_confirmed = true;
    for (index, site) in select(indexes, sites) {
        let serial = site.order(Slot::Settings).map(|order| order.serial);
        for node in site.live_nodes() {
            let is_new = !seen.contains(&(index, node.node, node.seen_ms));
            let is_in_force = serial.is_some() && node.serial == serial && !node.is_changed_locally;
            if is_new && !is_in_force && is_overdue {
                return Err(Stop::Replaced(site.name.clone()));
            }
            is_confirmed &= is_new && is_in_force;
        }
    }
    Ok(is_confirmed)
}

/// Whether a site neither has the settings of `wanted`, nor an order for them that is waiting.
fn needs_order(wanted: &Order, site: &Site) -> bool {
    let Some(order) = site
        .order(Slot::Settings)
        .filter(|order| order.body == wanted.body)
    else {
        return true;
    };
    // A restored centre lacks the later order that a node reports.
    let is_changed = |node: &NodeStatus| {
        node.lacks_settings
            || node.serial > Some(order.serial)
            || node.serial == Some(order.serial) && node.is_changed_locally
    };
    match site.result(Slot::Settings) {
        None => wanted.overwrite && !order.overwrite,
        Some(result) => !result.is_success() || site.live_nodes().any(is_changed),
    }
}

/// The same files give the same id, in any order.
fn id_of(orders: &[Order]) -> String {
    let mut bodies = Vec::from_iter(orders.iter().map(|order| order.body.as_str()));
    bodies.stable_sort();
    let mut hash = Context::new(&SHA256);
    // A body is a JSON object, which names its site.
    bodies.iter().for_each(|body| hash.update(body.as_bytes()));
    let digest = hash.finish();
    let digits = digest
        .as_ref()
        .iter()
        .take(8)
        .map(|byte| format!("{byte:02x}"));
    Vec::from_iter(digits).concat()
}
