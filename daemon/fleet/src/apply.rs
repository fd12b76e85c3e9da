//! `sluice fleet apply`. The rules are in [`fleet::rollout`].

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use admin_api::site::Outcome;
use clap::Args;
use daemon_config::site::ordered_file::{LocalModules, SiteFile};
use daemon_console::terminal::{complain, show};
use fleet::rollout::{Rollout, Site, Stop};
use fleet::{Order, Slot};
use health::text::printable;
use serde_json::json;

use super::centre::{Centre, NO_RESULT_ADVICE, OrderOptions, REPLACED, body_of, seconds};
use super::failed;
use super::rollout::{roll_out, rollout_options};
use daemon_cli::command::client::{CommandError, path_parser, topic_name};
use daemon_cli::command::site::describe_outcome;
use daemon_console::output::Table;

const HELP: &str = "\
Each file is the export of one site, and is named after it. A site that is offline takes its order
when it returns. Run the command again to continue a rollout that has stopped; sites that already
have their file are skipped. To go back, apply the earlier files. The modules that a file names are
sent with it, from the directory site-files beside it.

Examples:
  sluice fleet apply sites/plant-7.toml --key fleet.key --dry-run
  sluice fleet apply sites/*.toml --key fleet.key --first 5 --watch 10m";

/// Arguments of `sluice fleet apply`.
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct ApplyArguments {
    /// The settings of each site, as SITE.toml
    #[arg(required = true, value_name = "FILE", value_parser = path_parser())]
    files: Vec<PathBuf>,
    /// Change this many sites first, and the others only if those stay well
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    first: Option<u32>,
    /// How long to watch the first sites [default: 10m]
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    watch: Option<Duration>,
    /// Only let the sites check their files, and show what would change
    #[arg(long)]
    dry_run: bool,
    /// Also replace settings that were changed at a site since its last order
    #[arg(long)]
    overwrite: bool,
    /// Send the values of modules' variables, which the centre can read
    #[arg(long)]
    send_variables: bool,
    /// The topic of the status records
    #[arg(long, default_value = mirror::STATUS_TOPIC, value_parser = topic_name)]
    topic: String,
    #[command(flatten)]
    options: OrderOptions,
}

/// What has become of a site.
#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Applied,
    Checked,
    Unchanged,
    Refused,
    Retrying,
    Replaced,
    NoResult,
    Offline,
    Failed,
    NotSent,
}

impl State {
    const ALL: [Self; 10] = [
        Self::Applied,
        Self::Checked,
        Self::Unchanged,
        Self::Refused,
        Self::Retrying,
        Self::Replaced,
        Self::NoResult,
        Self::Offline,
        Self::Failed,
        Self::NotSent,
    ];

    const fn name(self) -> &'static str {
        match self {
            Self::Applied => "applied",
            Self::Checked => "checked",
            Self::Unchanged => "unchanged",
            Self::Refused => "refused",
            Self::Retrying => "retrying",
            Self::Replaced => "replaced",
            Self::NoResult => "no result",
            Self::Offline => "offline",
            Self::Failed => "failed",
            Self::NotSent => "not sent",
        }
    }
}

/// The state of a site, and lines on what has changed or why nothing has.
type Row = (State, Vec<String>);

impl ApplyArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let mut modules = LocalModules::default();
        let files = self.read_files(&mut modules).map_err(CommandError::Usage)?;
        let order =
            |file: &SiteFile| Order::apply(&file.site, &file.text, self.dry_run, self.overwrite);
        let orders = Vec::from_iter(files.iter().map(order));
        let names = Vec::from_iter(orders.iter().map(|order| order.site.as_str()));
        let mut centre = self.options.open(&names)?;
        centre.read_status(&self.topic)?;
        for (site, file) in centre.sites.iter().zip(&files) {
            check_site_names(&centre, site, file).map_err(CommandError::Usage)?;
            if !self.overwrite {
                file.check_keeps_modules(site)
                    .map_err(CommandError::Usage)?;
            }
        }
        for (site, file) in centre.sites.iter_mut().zip(&files) {
            site.has_windows = file.reports_in_windows;
        }
        modules.notices.iter().for_each(complain);
        advise_bundles(&files);
        if self.dry_run {
            centre.request(orders, self.options.timeout)?;
            let rows = centre.sites.iter().map(|site| row_of(site, Slot::Request));
            return self.finish(&centre.sites, &Vec::from_iter(rows), None);
        }
        let mut failures = BTreeMap::new();
        for (index, file) in files.iter().enumerate() {
            if let Err(error) = centre.send_modules(index, file, &modules) {
                failures.insert(index, format!("its modules were not written: {error}"));
            }
        }
        let options = rollout_options(self.first, self.watch, self.options.timeout);
        let mut rollout = Rollout::new(orders, &centre.sites, options);
        failures.keys().for_each(|index| rollout.withhold(*index));
        let stop = roll_out(&mut centre, &mut rollout, &self.topic)?;
        let rows = centre.sites.iter().enumerate().map(|(index, site)| {
            if let Some(failure) = failures.remove(&index) {
                (State::Failed, vec![failure])
            } else if rollout.was_current(index) {
                (State::Unchanged, Vec::new())
            } else if rollout.unsent().binary_search(&index).is_ok() {
                (State::NotSent, Vec::new())
            } else {
                row_of(site, Slot::Settings)
            }
        });
        self.finish(&centre.sites, &Vec::from_iter(rows), stop)
    }

    /// Checks all files before anything is sent.
    fn read_files(&self, modules: &mut LocalModules) -> Result<Vec<SiteFile>, String> {
        let (mut files, mut sites) = (Vec::new(), BTreeSet::new());
        for path in &self.files {
            let file = SiteFile::read(path, self.send_variables, modules)?;
            if !sites.insert(file.site.clone()) {
                return Err(format!("{}: another file is for the same site", file.name));
            }
            files.push(file);
        }
        Ok(files)
    }

    /// Prints what has become of each site. An offline site fails the command only if no site has
    /// responded.
    fn finish(&self, sites: &[Site], rows: &[Row], stop: Option<Stop>) -> Result<(), CommandError> {
        let count = |wanted: State| rows.iter().filter(|(state, _)| *state == wanted).count();
        let mut counts = Vec::from(State::ALL.map(|state| (count(state), state.name())));
        counts.retain(|(count, _)| *count > 0);
        let counts = counts.iter().map(|(count, name)| format!("{count} {name}"));
        let summary = Vec::from_iter(counts).join(", ");
        let mut table = Table::new(&["SITE", "STATE", "DETAILS"]);
        for (site, (state, lines)) in sites.iter().zip(rows) {
            table.push(vec![json!(site.name), json!(state.name()), json!(lines)]);
            if !self.options.is_json() && !matches!(state, State::Unchanged | State::NotSent) {
                let lines = lines.iter().map(|line| format!("  {line}\n"));
                show(format_args!(
                    "{}: {}\n{}",
                    site.name,
                    state.name(),
                    String::from_iter(lines)
                ));
            }
        }
        match self.options.is_json() {
            true => self.options.table.output().table(&table)?,
            false => show(format_args!("{summary}\n")),
        }
        if let Some(stop) = stop {
            return Err(failed(format!(
                "the rollout has stopped: {stop}; {}",
                advice(&stop)
            )));
        }
        if count(State::NoResult) > 0 || count(State::Offline) == rows.len() {
            return Err(failed(format!("{summary}; {NO_RESULT_ADVICE}")));
        }
        let failed_states = [
            State::Refused,
            State::Retrying,
            State::Replaced,
            State::Failed,
        ];
        match failed_states.into_iter().map(count).sum::<usize>() {
            0 => Ok(()),
            failures => Err(failed(format!(
                "the settings have failed at {failures} of the sites"
            ))),
        }
    }
}

const fn advice(stop: &Stop) -> &'static str {
    match stop {
        Stop::NobodyOnline => "to send the orders without watching, leave out --first and --watch",
        Stop::NoResult(_) => NO_RESULT_ADVICE,
        Stop::Refused(_) | Stop::Withheld(_) => "correct the cause, and run the command again",
        Stop::Silent(_) | Stop::Worse(..) | Stop::Replaced(_) => {
            "to go back, apply the earlier files without --first, and send what a wrong transform \
             has rejected with `sluice fleet replay`; to continue, run the command again once the \
             site is well, or without its file"
        }
    }
}

/// A new gateway stores records before it has its orders, and must then hold their topic back.
fn advise_bundles(files: &[SiteFile]) {
    let mut names = BTreeSet::new();
    names.extend(files.iter().flat_map(|file| &file.ingest_transforms));
    for name in names {
        complain(format_args!(
            "transform {name} runs on ingest, so put its table and its module into each site's \
             bundle too (settings.toml and site-files of `sluice site init`); otherwise a new card \
             holds that topic back"
        ));
    }
}

/// Refuses a file that was copied from another site, because the records of both sites would then
/// arrive under one name. A site that does not report under its own name may use any name.
fn check_site_names(centre: &Centre, site: &Site, file: &SiteFile) -> Result<(), String> {
    let (name, names) = (&file.name, &file.mirror_sites);
    if names.contains(&site.name) || site.health().nodes == 0 {
        return Ok(());
    }
    match names.iter().find(|other| centre.has_status(other)) {
        None => Ok(()),
        Some(other) => Err(format!(
            "{name}: its mirror has site = \"{}\", which is another site of the fleet; write \
             site = \"{}\"",
            printable(other),
            site.name
        )),
    }
}

fn row_of(site: &Site, slot: Slot) -> Row {
    if site.is_replaced(slot) {
        return (State::Replaced, vec![REPLACED.to_owned()]);
    }
    let Some(result) = site.result(slot) else {
        let state = if site.is_silent() {
            State::Offline
        } else {
            State::NoResult
        };
        let awaited = site.awaited_module().filter(|_| slot == Slot::Settings);
        return (state, Vec::from_iter(awaited.map(str::to_owned)));
    };
    let is_dry = slot == Slot::Request;
    let outcome = body_of(result).and_then(|body| {
        serde_json::from_str::<Outcome>(body).map_err(|error| format!("invalid response: {error}"))
    });
    let mut lines = match &outcome {
        Ok(outcome) => describe_outcome(outcome, is_dry),
        Err(reason) => vec![printable(reason)],
    };
    let state = match outcome {
        _ if result.retrying => State::Retrying,
        Ok(outcome) => {
            let causes = outcome.failed_uplinks.iter().chain(&outcome.unconfirmed);
            lines.extend(causes.map(|cause| format!("warning: {}", printable(cause))));
            match (outcome.failed_uplinks.is_empty(), is_dry) {
                (false, _) => State::Refused,
                (true, true) => State::Checked,
                (true, false) => State::Applied,
            }
        }
        Err(_) if result.is_success() && result.truncated && !is_dry => State::Applied,
        Err(_) => State::Refused,
    };
    let reword = |line: &String| fleet::advice::for_centre(line, &site.name);
    (state, lines.iter().map(reword).collect())
}
