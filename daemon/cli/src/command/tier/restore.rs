//! `sluice tier restore`

use clap::Args;
use daemon_config::Config;
use daemon_console::terminal::show;
use daemon_outbound::bucket::map_concurrently;
use daemon_runtime::data_directory::{LockedDirectory, Owner, create_files_as_owner, inspect};
use kafka_lite::catalog::is_internal;
use serde_json::json;
use tier::backup::{SAVED_TOPICS, SiteState};
use tier::claim::Ownership;
use tier::limits::CLAIM_VALIDITY;
use tier::restore::{Newest, Restored, RestoredLog};

use super::downlink::continue_downlinks;
use super::{Bucket, BucketOptions, complete, failed};
use crate::command::client::CommandError;
use crate::command::output::{Format, Output, Report, Table};
use crate::command::time::rfc3339;

const HELP: &str = "\
Run it while the broker is stopped. It claims the site, which fences the old broker if that still
runs, and downloads no records. The result is a single node with a new cluster id. With
--read-only the site is not claimed, and the restored broker uploads and forwards nothing.

Examples:
  sudo sluice tier restore --site gateway-7 --dry-run
  sluice tier restore --site gateway-7 --read-only --data-dir rehearsal
  sudo sluice tier restore --site gateway-7";

const ALSO_LOST: &str = "changes of topics, users, group offsets and retained messages after the \
    state was written; MQTT sessions; open transactions; the audit trail";

const ALSO_DELIVERED: &str = "what a downlink received after the state was written, \
    unless it was uploaded";

/// Writes a restored site into an empty data directory; the error is one line.
pub type WriteDirectory = fn(&Config, LockedDirectory, &Restored) -> Result<(), String>;

/// Arguments of `restore`.
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct RestoreArguments {
    #[command(flatten)]
    bucket: BucketOptions,
    /// The empty data directory [default: data.dir]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
    /// The key of an older state object [default: the newest]
    #[arg(long, value_name = "KEY")]
    state: Option<String>,
    /// Only show what would be restored and lost
    #[arg(long)]
    dry_run: bool,
    /// Rehearse: leave the site to its broker, and never write to the bucket
    #[arg(long)]
    read_only: bool,
    /// Output format
    #[arg(long, alias = "format", value_enum, default_value_t = Format::Text)]
    output: Format,
}

impl RestoreArguments {
    pub(super) fn run(&self, write: WriteDirectory) -> Result<(), CommandError> {
        let flags = self.data_dir.clone().map(|path| ("data.dir", path));
        let mut bucket = self.bucket.open(Vec::from_iter(flags))?;
        bucket.config.tier.is_read_only = self.read_only;
        let Bucket {
            config,
            client,
            site,
        } = &bucket;
        if !self.dry_run {
            check_empty(config)?;
        }
        let states = bucket.states()?;
        let mut state = complete(SiteState::read(client, self.choose(&states)?))?;
        let older = states
            .iter()
            .map(|(key, _)| key)
            .filter(|key| **key != state.key);
        let report = Report::default()
            .field("SITE", site.root())
            .field("STATE", state.key.as_str())
            .field("STATE-WRITTEN", rfc3339(state.written_at_ms))
            .field("OTHER-STATES", Vec::from_iter(older.cloned()))
            .field("SIMILAR-SITES", bucket.branches()?)
            .field("USERS", state.catalog.entries("users").count());
        let empty = (!self.dry_run).then(|| lock(config)).transpose()?;
        let claims = !self.dry_run && !self.read_only;
        let ownership = ownership(&bucket, &state, claims)?;
        let node_id = config.node_id.cast_signed();
        let find = |prefix: &String| complete(Newest::find(client, prefix.clone()));
        let mut restored = Restored::plan(site, &mut state, &ownership, node_id, |prefixes| {
            map_concurrently(prefixes, find)
        })?;
        let downlinks = continue_downlinks(&mut restored, &state.catalog)?;
        super::rules::fit_history(&mut restored, &state.catalog);
        if let Some(empty) = empty {
            write(config, empty, &restored).map_err(failed)?;
        }
        let claim = ownership.confirmed.filter(|_| claims);
        let mut report = describe(
            report.field("GENERATION", claim.map(|one| one.generation)),
            &restored,
        );
        if !downlinks.is_empty()
            || config
                .mirrors
                .iter()
                .any(|one| !one.downlink.topics.is_empty())
        {
            report = report
                .field("ALSO-DELIVERED-AGAIN", ALSO_DELIVERED)
                .table("DOWNLINKS", downlinks);
        }
        Output::new(self.output).report(&report)?;
        show(match (self.output, self.dry_run, self.read_only) {
            (Format::Json, ..) => "",
            (Format::Text, true, _) => "\nNothing was changed.\n",
            (Format::Text, false, true) => "\nRestored for a rehearsal. The bucket is unchanged.\n",
            (Format::Text, false, false) => {
                "\nRestored. Start the broker, and restart its clients.\n"
            }
        });
        Ok(())
    }

    fn choose<'a>(&self, states: &'a [(String, u64)]) -> Result<&'a (String, u64), CommandError> {
        let is_wanted = |one: &&(String, u64)| self.state.as_ref().is_none_or(|key| *key == one.0);
        states.iter().find(is_wanted).ok_or_else(|| {
            let keys: Vec<&str> = states.iter().map(|(key, _)| key.as_str()).collect();
            CommandError::Usage(format!("--state: expected one of {}", keys.join(", ")))
        })
    }
}

/// The claims of the new directory. It claims before the logs are listed, so that the old broker
/// uploads and deletes nothing afterwards.
fn ownership(bucket: &Bucket, state: &SiteState, claims: bool) -> Result<Ownership, CommandError> {
    let (client, site, name) = (&bucket.client, &bucket.site, bucket.config.tier.site_name());
    let mut ownership = complete(Ownership::restored(
        (client, site),
        name,
        state.generation(),
    ))?;
    if claims {
        let token = uuid::Uuid::new_v4().as_u64_pair().1;
        ownership = complete(ownership.claim(client, site, (token, true), async |_| Ok(())))?;
        std::thread::sleep(CLAIM_VALIDITY * 3 / 2);
    }
    Ok(ownership)
}

fn not_empty(config: &Config) -> CommandError {
    CommandError::Usage(format!(
        "data directory {}: it holds a broker's data; stop the broker and move that away, or choose \
         an empty directory with --data-dir",
        config.data_dir.display()
    ))
}

fn check_empty(config: &Config) -> Result<(), CommandError> {
    match inspect(&config.data_dir, Owner::Member(None)) {
        Ok(false) => Ok(()),
        Ok(true) => Err(not_empty(config)),
        Err(error) => Err(CommandError::Usage(error.to_string())),
    }
}

fn lock(config: &Config) -> Result<LockedDirectory, CommandError> {
    create_files_as_owner(&config.data_dir)
        .map_err(|error| CommandError::Usage(error.to_string()))?;
    let locked = LockedDirectory::take(&config.data_dir, Owner::Member(None));
    let locked = locked.map_err(|error| CommandError::Usage(error.to_string()))?;
    match locked.identity() {
        Some(_) => Err(not_empty(config)),
        None => Ok(locked),
    }
}

fn describe(report: Report, restored: &Restored) -> Report {
    let titles = &[
        "TOPIC",
        "PARTITION",
        "LOG-START",
        "LOG-END",
        "LAST-RECORD",
        "LOST",
    ];
    let mut table = Table::new(titles).fitted(2);
    for log in restored.logs.iter().filter(|log| !is_internal(&log.topic)) {
        table.push(vec![
            json!(log.topic),
            json!(log.key.partition),
            json!(log.tier.map(|state| state.first_offset(log.local_start()))),
            json!(log.tier.map(|state| state.end_offset())),
            json!(log.max_timestamp.map(rfc3339)),
            json!(lost(log)),
        ]);
    }
    let report = report
        .field("OFFSETS-MOVED-BACK", restored.clamped_count)
        .field("ALSO-LOST", ALSO_LOST)
        .table("PARTITIONS", table);
    let mut skipped = Table::new(&["PROBLEM"]);
    for problem in &restored.problems {
        skipped.push(vec![json!(problem.to_string())]);
    }
    match skipped.is_empty() {
        true => report,
        false => report.table("SKIPPED-OBJECTS", skipped),
    }
}

fn lost(log: &RestoredLog) -> String {
    match log.tier {
        Some(state) if state.head.is_some() => {
            format!("records from offset {} on", state.end_offset())
        }
        Some(_) => "ALL records: none was uploaded".to_owned(),
        None if SAVED_TOPICS.contains(&log.topic.as_str()) => "changes after the state".to_owned(),
        None => "ALL records: the topic is not tiered".to_owned(),
    }
}
