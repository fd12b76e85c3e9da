//! `sluice fleet join`: sends the gateways their bundles. The rules are in [`fleet::renewal`].

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use daemon_console::terminal::{complain, show};
use fleet::renewal::{Outcome, Phase, Target, keys};
use fleet::rollout::{Rollout, Site, Stop};
use fleet::{Order, OrderResult, Rejection, Slot};
use health::text::printable;
use serde_json::json;

use super::centre::{Centre, NO_RESULT_ADVICE, OrderOptions, body_of, seconds};
use super::failed;
use super::rollout::{Recipients, roll_out, rollout_options};
use super::site_bundles::SiteBundles;
use daemon_cli::command::client::{CommandError, path_parser, topic_name};
use daemon_cli::command::login;
use daemon_cli::command::time::now_ms;
use daemon_console::output::Table;

const HELP: &str = "\
Run `sluice site init` first. A gateway takes the address and login of the centre, its certificate,
the fleet's keys, the cluster secret, and the users and ACLs. It lists any other change. It keeps
its old login until the new one has worked, and then reports `proven`. `stored` means that the
centre refuses only the new password. Run the command again to see how far the gateways are.

Examples:
  sluice fleet join plant-7 --key fleet.key
  sluice fleet join plant-* --key fleet.key --first 5
  sluice fleet join plant-7 --key fleet.key --profile old.toml --new-centre new.toml";

/// Arguments of `sluice fleet join`.
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct JoinArguments {
    /// The directory of each site, from `sluice site init`
    #[arg(required = true, value_name = "DIRECTORY", value_parser = path_parser())]
    directories: Vec<PathBuf>,
    /// Renew this many sites first, and the others only if those stay well
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    first: Option<u32>,
    /// How long to watch the first sites [default: 10m]
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    watch: Option<Duration>,
    /// For a move: the profile of the cluster that the bundles name, which gets the orders too
    #[arg(long, alias = "new-center", value_name = "PROFILE", value_parser = path_parser())]
    new_centre: Option<PathBuf>,
    /// The topic of the status records
    #[arg(long, default_value = mirror::STATUS_TOPIC, value_parser = topic_name)]
    topic: String,
    #[command(flatten)]
    options: OrderOptions,
}

/// What has become of a gateway.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Proven,
    Stored,
    Offline,
    NotSent,
    NeedsVisit,
    Refused,
    Retrying,
    NoResult,
}

impl State {
    const fn name(self) -> &'static str {
        match self {
            Self::Proven => "proven",
            Self::Stored => "stored",
            Self::Offline => "offline",
            Self::NotSent => "not sent",
            Self::NeedsVisit => "cannot be renewed",
            Self::Refused => "refused",
            Self::Retrying => "retrying",
            Self::NoResult => "no result",
        }
    }
}

/// One run of the command.
struct Renewal<'a> {
    centre: Centre,
    new_centre: Option<Centre>,
    /// The sites of the rollout, each with its index at the centres.
    renewable: Vec<(usize, &'a SiteBundles)>,
    /// Each of them as the rollout sees it.
    views: Vec<Site>,
}

impl JoinArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let sites = self.read_sites().map_err(CommandError::Usage)?;
        let names = Vec::from_iter(sites.iter().map(|site| site.target.site.as_str()));
        let open_new = |profile| {
            self.options
                .open_at(&names, || login::connect_by_profile(profile))
        };
        let mut renewal = Renewal {
            centre: self.options.open(&names)?,
            new_centre: self.new_centre.as_deref().map(open_new).transpose()?,
            renewable: Vec::new(),
            views: Vec::new(),
        };
        renewal.refresh(&[], &self.topic)?;
        for (index, site) in sites.iter().enumerate() {
            renewal.check(index, site).map_err(CommandError::Usage)?;
            if Target::obstacle(&renewal.at_centres(index)).is_none() {
                renewal.renewable.push((index, site));
            }
        }
        renewal.update_views();
        let orders = (renewal.renewable.iter()).map(|(_, site)| site.target.placeholder());
        let options = rollout_options(self.first, self.watch, self.options.timeout);
        let mut rollout = Rollout::new(orders.collect(), &renewal.views, options);
        let stop = roll_out(&mut renewal, &mut rollout, &self.topic)?;
        // A login may have been proven since its first result.
        renewal.refresh(&Vec::from_iter(0..renewal.views.len()), &self.topic)?;
        conclude(&self.report(&renewal, &sites)?, stop)
    }

    fn read_sites(&self) -> Result<Vec<SiteBundles>, String> {
        let mut sites = Vec::new();
        let mut names = BTreeSet::new();
        for directory in &self.directories {
            let site = SiteBundles::read(directory)?;
            if !names.insert(site.target.site.clone()) {
                let name = directory.display();
                return Err(format!("{name}: another directory is for the same site"));
            }
            sites.push(site);
        }
        Ok(sites)
    }

    /// Prints the state of each gateway, and returns how many have each state.
    fn report(
        &self,
        renewal: &Renewal<'_>,
        sites: &[SiteBundles],
    ) -> Result<BTreeMap<State, usize>, CommandError> {
        let mut counts = BTreeMap::new();
        let mut table = Table::new(&["SITE", "NODE", "STATE", "DETAILS"]);
        let mut text = String::new();
        for (index, SiteBundles { target, .. }) in sites.iter().enumerate() {
            for node in &target.nodes {
                let (state, lines) = state_of(target, node, &renewal.at_centres(index));
                *counts.entry(state).or_default() += 1;
                text += &format!("{} {node}: {}\n", target.site, state.name());
                text.extend(lines.iter().map(|line| format!("  {}\n", printable(line))));
                table.push(vec![
                    json!(target.site),
                    json!(node),
                    json!(state.name()),
                    json!(lines),
                ]);
            }
        }
        if self.options.is_json() {
            self.options.table.output().table(&table)?;
        } else {
            let totals = counts
                .iter()
                .map(|(state, count)| format!("{count} {}", state.name()));
            show(format_args!(
                "{text}{}\n",
                Vec::from_iter(totals).join(", ")
            ));
        }
        Ok(counts)
    }
}

/// An offline gateway fails the command only if none has responded.
fn conclude(counts: &BTreeMap<State, usize>, stop: Option<Stop>) -> Result<(), CommandError> {
    if let Some(stop) = stop {
        return Err(failed(format!(
            "the rollout has stopped: {stop}; correct the cause, and run the command again"
        )));
    }
    if counts.contains_key(&State::NoResult) || counts.keys().eq([&State::Offline]) {
        return Err(failed(format!(
            "a gateway has not responded; {NO_RESULT_ADVICE}"
        )));
    }
    match counts
        .range(State::NotSent..)
        .map(|(_, count)| count)
        .sum::<usize>()
    {
        0 => Ok(()),
        count => Err(failed(format!("{count} of the gateways lack their bundle"))),
    }
}

fn state_of(target: &Target, node: &str, centres: &[&Site]) -> (State, Vec<String>) {
    if let Some(result) = target.result(node, centres) {
        return state_of_result(result);
    }
    if let Some(reason) = Target::obstacle(centres) {
        let advice = "it needs 0.5.0 or later, and one `sluice site join` at the site";
        return (State::NeedsVisit, vec![format!("{reason}; {advice}")]);
    }
    let state = match target.order(node, centres) {
        None => State::NotSent,
        Some(_) if Target::is_offline(node, centres) => State::Offline,
        Some(_) => State::NoResult,
    };
    (state, Vec::new())
}

fn state_of_result(result: &OrderResult) -> (State, Vec<String>) {
    let outcome = body_of(result).and_then(|body| {
        serde_json::from_str::<Outcome>(body).map_err(|error| format!("invalid response: {error}"))
    });
    match outcome {
        Ok(outcome) if outcome.state == Phase::Proven => (State::Proven, outcome.details),
        Ok(outcome) => (State::Stored, outcome.details),
        Err(reason) if result.retrying => (State::Retrying, vec![reason]),
        Err(reason) => (State::Refused, vec![reason]),
    }
}

impl Renewal<'_> {
    /// The site at this index, as read from each centre.
    fn at_centres(&self, index: usize) -> Vec<&Site> {
        let centres = [&self.centre].into_iter().chain(&self.new_centre);
        centres
            .filter_map(|centre| centre.sites.get(index))
            .collect()
    }

    /// Checks the bundles of a site before any site is sent its own.
    fn check(&self, index: usize, site: &SiteBundles) -> Result<(), String> {
        let name = &site.target.site;
        site.seal(now_ms().unsigned_abs(), None, &self.centre.key)?;
        if site.keys.is_empty() {
            return Ok(());
        }
        if !site.keys.contains(&self.centre.key.public_key()) {
            return Err(format!(
                "{name}: fleet.keys of its bundles must list the key of --key"
            ));
        }
        // Even a refused order retires the keys that precede its own.
        keys::check_change(
            &site.previous_keys,
            &site.keys,
            self.centre.key.public_key(),
        )
        .map_err(|error| format!("{name}: {error}"))?;
        let known = self.centre.sites.get(index);
        let settings = known.and_then(|known| known.bundles.settings.get(Slot::Settings.key()));
        let verified = settings.map(|value| Order::verify(value, &site.keys, name, Slot::Settings));
        if verified == Some(Err(Rejection::Signature)) {
            complain(format_args!(
                "{name}: its bundles lack the key that signed its settings; run `sluice fleet \
                 apply` with this key, or a new card will hold its records"
            ));
        }
        Ok(())
    }

    fn update_views(&mut self) {
        let sites = self.renewable.iter();
        let views = sites.filter_map(|(index, site)| site.target.view(&self.at_centres(*index)));
        self.views = views.collect();
    }

    /// The new centre is first, so that a gateway finds its order there at the first attempt.
    fn send(
        &mut self,
        index: usize,
        site: &SiteBundles,
        order: &Order,
    ) -> Result<(), CommandError> {
        let earlier = self.at_centres(index).into_iter();
        let serials = earlier.map(|known| known.bundles.highest_serial().saturating_add(1));
        let serial = serials.fold(now_ms().unsigned_abs(), u64::max);
        let records = site.seal(serial, order.rollout.as_ref(), &self.centre.key);
        let records = records.map_err(failed)?;
        if let Some(new_centre) = &mut self.new_centre
            && let Some((old, new)) = self
                .centre
                .sites
                .get(index)
                .zip(new_centre.sites.get(index))
            && new.bundles.settings.is_empty()
        {
            for (key, value) in &old.bundles.settings {
                new_centre.write_record(index, &order.site, key, value)?;
            }
        }
        for centre in self.new_centre.iter_mut().chain([&mut self.centre]) {
            for (key, value) in &records {
                centre.write_record(index, &order.site, key, value)?;
            }
            centre.read(&[index])?;
        }
        Ok(())
    }
}

impl Recipients for Renewal<'_> {
    fn sites(&self) -> &[Site] {
        &self.views
    }

    fn send_orders(&mut self, orders: Vec<(usize, Order)>) -> Result<(), CommandError> {
        for (position, order) in orders {
            let Some(&(index, site)) = self.renewable.get(position) else {
                continue;
            };
            match order.slot {
                Slot::Settings => self.send(index, site, &order)?,
                Slot::Request => {
                    let centre = self.new_centre.as_mut().unwrap_or(&mut self.centre);
                    centre.publish(vec![(index, order)])?;
                }
            }
        }
        self.update_views();
        Ok(())
    }

    fn refresh(&mut self, waiting: &[usize], topic: &str) -> Result<(), CommandError> {
        let sites = waiting
            .iter()
            .filter_map(|position| self.renewable.get(*position));
        let indexes = Vec::from_iter(sites.map(|(index, _)| *index));
        for centre in self.new_centre.iter_mut().chain([&mut self.centre]) {
            centre.refresh(&indexes, topic)?;
        }
        self.update_views();
        Ok(())
    }
}
