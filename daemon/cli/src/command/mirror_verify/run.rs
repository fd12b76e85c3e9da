//! The order of a verification: the cursors, the target's bounds, the target, then the source.
//!
//! Invariants        1. a cursor is taken before the target's end, so every record below it has had
//!                      its chance to be seen. 2. sources that share a target share its download.
//!                   3. a topic that fails has no result, and does not stop the others.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::{Duration, Instant};

use daemon_console::terminal::confirm;
use health::text::count;
use kafka_lite::order::StableSort;
use mirror::verify::{
    Allowance, Comparison, Download, Findings, Pass, Plan, Request, Response, SourceId, Subject,
    Verdict, length, passes, plan_downloads,
};
use mirror_policy::limits::{TAIL_FETCH_BYTES, VERIFY_FETCH_BYTES, VERIFY_FETCH_TIME};
use mirror_policy::topic_names::DEAD_LETTER_SUFFIX;

use super::session::{Session, Source, StepError, failure, unexpected};
use crate::command::client::CommandError;
use crate::command::progress::{size, write_to_terminal};

/// Time between two lines of progress.
const INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct Run<'a> {
    session: &'a Session<'a>,
    sources: BTreeMap<SourceId, (Source, Findings)>,
    passes: Vec<Pass<Source>>,
    /// The topics that cannot be verified, each with the first reason.
    pub(super) failures: BTreeMap<String, String>,
    pub(super) estimated_bytes: u64,
    pub(super) downloaded_bytes: u64,
    allowance: Allowance,
    /// `--yes`
    pub(super) may_exceed_estimate: bool,
    /// Offsets of both sides: those that were read, and all.
    progress: (u64, u64),
    shown_at: Instant,
    fetch_bytes: i32,
}

impl<'a> Run<'a> {
    pub(super) fn plan(
        session: &'a Session<'a>,
        topic: Option<&str>,
        from: &Request,
    ) -> Result<Self, CommandError> {
        let mut run = Self {
            session,
            sources: BTreeMap::new(),
            passes: Vec::new(),
            failures: BTreeMap::new(),
            estimated_bytes: 0,
            downloaded_bytes: 0,
            allowance: Allowance::default(),
            may_exceed_estimate: false,
            progress: (0, 0),
            shown_at: Instant::now(),
            fetch_bytes: VERIFY_FETCH_BYTES,
        };
        let mut by_target: BTreeMap<String, (Source, Vec<Plan>)> = BTreeMap::new();
        for source in session.sources(topic)? {
            if run.failures.contains_key(&source.topic) {
                continue;
            }
            // This makes its leader connect and check the receipts.
            let connected = session.query(&source, 0, Subject::Topic);
            let plan = match connected.and_then(|_| session.plan(&source, from)) {
                Ok(plan) => plan,
                Err(error) => {
                    run.note_failure(vec![source.topic], error)?;
                    continue;
                }
            };
            let mut found = Findings::default();
            found
                .counts
                .insert(Verdict::Waiting, plan.unstable_count.unsigned_abs());
            run.sources.insert(plan.source, (source.clone(), found));
            run.progress.1 += length(&plan.offsets);
            let target = by_target.entry(plan.target_topic.clone());
            target.or_insert_with(|| (source, Vec::new())).1.push(plan);
        }
        let mut wanted = Vec::new();
        for (reader, plans) in by_target.into_values() {
            let groups = passes(plans).into_iter();
            wanted.extend(groups.map(|plans| Pass::new(reader.clone(), plans)));
        }
        plan_downloads(session, &mut wanted)?;
        for mut pass in wanted {
            match pass.failure.take().map(StepError::Topic) {
                None => run.add_pass(pass),
                Some(error) => run.note_failure(run.topics_of(&pass.plans), error)?,
            }
        }
        Ok(run)
    }

    fn topics_of(&self, plans: &[Plan]) -> Vec<String> {
        let sources = plans
            .iter()
            .filter_map(|plan| self.sources.get(&plan.source));
        sources.map(|(source, _)| source.topic.clone()).collect()
    }

    fn note_failure(&mut self, topics: Vec<String>, error: StepError) -> Result<(), CommandError> {
        let reason = match error {
            StepError::Topic(reason) => reason,
            StepError::Fatal(error) => return Err(error),
        };
        for topic in topics {
            self.failures.entry(topic).or_insert_with(|| reason.clone());
        }
        Ok(())
    }

    /// Whether some topic can still get a result, or none has failed.
    pub(super) fn has_results(&self) -> bool {
        let mut sources = self.sources.values();
        self.failures.is_empty()
            || sources.any(|(source, _)| !self.failures.contains_key(&source.topic))
    }

    fn add_pass(&mut self, pass: Pass<Source>) {
        self.progress.1 += pass.offset_count();
        self.estimated_bytes += pass.estimated_bytes;
        self.downloaded_bytes += pass.sample_bytes;
        (self.allowance).handle_planned(pass.offset_count(), pass.estimated_bytes);
        self.passes.push(pass);
    }

    pub(super) fn announcement(&self) -> String {
        let plans = || self.passes.iter().flat_map(|pass| &pass.plans);
        let records: u64 = plans().map(|plan| length(&plan.offsets)).sum();
        let bucket = match plans().any(|plan| plan.is_tiered) {
            true => ", and the evicted records from the bucket",
            false => "",
        };
        format!(
            "comparing {} of {} will download about {} from the centre{bucket}\n",
            count(records, "offset"),
            count(self.sources.len() as u64, "partition"),
            size(self.estimated_bytes)
        )
    }

    pub(super) fn compare(&mut self) -> Result<Vec<(Source, Findings)>, CommandError> {
        for pass in std::mem::take(&mut self.passes) {
            let compared = self.compare_pass(&pass);
            compared.or_else(|error| self.note_failure(self.topics_of(&pass.plans), error))?;
        }
        self.show_progress();
        let mut results = Vec::from_iter(self.sources.values().cloned());
        results.retain(|(source, _)| !self.failures.contains_key(&source.topic));
        results.stable_sort_by(|one, other| one.0.cmp(&other.0));
        Ok(results)
    }

    fn compare_pass(&mut self, pass: &Pass<Source>) -> Result<(), StepError> {
        let mut comparison = Comparison::new(&pass.plans);
        for download in &pass.downloads {
            self.read_centre(&pass.reader, download, &mut comparison)?;
        }
        let sources = pass
            .plans
            .iter()
            .filter_map(|plan| self.sources.get(&plan.source));
        let rejected = sources
            .filter(|one| one.0.has_dead_letters)
            .map(|one| &one.0.topic);
        for topic in BTreeSet::from_iter(rejected) {
            self.read_dead_letters(topic, &mut comparison)?;
        }
        for plan in &pass.plans {
            self.read_source(plan, &pass.centre, &mut comparison)?;
        }
        Ok(())
    }

    fn read_centre(
        &mut self,
        reader: &Source,
        download: &Download,
        comparison: &mut Comparison,
    ) -> Result<(), StepError> {
        let (partition, mut left, mut has_holes) =
            (download.partition, download.offsets.clone(), false);
        comparison.handle_target_start(partition, download.log_start_offset);
        let mut sample = download.sample.clone();
        while !left.is_empty() {
            self.check_allowance()?;
            let response = match sample.take() {
                Some(origins) => Response::Origins(origins),
                None => self.fetch(reader, partition, left.start)?,
            };
            let next = if let Response::Origins(origins) = response {
                comparison.handle_centre(partition, &origins, |id, offsets| {
                    let (source, _) = self.sources.get(&id).ok_or_else(unexpected)?;
                    self.session.fingerprints(source, offsets)
                })?;
                has_holes |= origins.record_count < origins.next_offset - left.start;
                let offset_count = length(&(left.start..origins.next_offset));
                self.allowance.handle_fetched(offset_count, origins.bytes);
                origins.next_offset
            } else {
                let start = self.session.offset(reader, partition, Subject::Start)?;
                comparison.handle_target_start(partition, start);
                start
            };
            self.advance(&mut left, next)?;
        }
        if has_holes
            && self.session.query(reader, partition, Subject::Policy)? == Response::MayCompact(true)
        {
            comparison.handle_compacted(partition);
        }
        Ok(())
    }

    /// Fetches from `offset` on, and adapts the size of the next fetch to the time that it took.
    fn fetch(
        &mut self,
        reader: &Source,
        partition: i32,
        offset: i64,
    ) -> Result<Response, StepError> {
        let (began, subject) = (Instant::now(), Subject::Records(offset, self.fetch_bytes));
        let response = self.session.query(reader, partition, subject)?;
        if let Response::Origins(origins) = &response {
            self.downloaded_bytes += origins.bytes;
        }
        self.fetch_bytes = match began.elapsed() < VERIFY_FETCH_TIME {
            true => (self.fetch_bytes * 2).min(TAIL_FETCH_BYTES),
            false => (self.fetch_bytes >> 1).max(VERIFY_FETCH_BYTES),
        };
        Ok(response)
    }

    fn check_allowance(&mut self) -> Result<(), StepError> {
        let Some(estimate) = self.allowance.poll_new_estimate() else {
            return Ok(());
        };
        write_to_terminal(&format!(
            "the records are larger than the sample: {} downloaded, of perhaps {}\n",
            size(self.downloaded_bytes),
            size(estimate)
        ));
        if self.may_exceed_estimate || confirm("Continue?") {
            return Ok(());
        }
        let line = "stopped without a result, because the download exceeds its estimate; add \
                    --yes, or compare less with --topic or --from";
        Err(failure(line.to_owned()).into())
    }

    fn read_dead_letters(&self, topic: &str, comparison: &mut Comparison) -> Result<(), StepError> {
        let topic = format!("{topic}{DEAD_LETTER_SUFFIX}");
        let letters = Source {
            topic,
            partition: 0,
            has_dead_letters: false,
        };
        let mut offset = 0;
        loop {
            let Response::Origins(origins) =
                self.session.step(&letters, &Request::DeadLetters(offset))?
            else {
                return Err(unexpected());
            };
            if origins.next_offset <= offset {
                return Ok(());
            }
            comparison.handle_dead_letters(&origins);
            offset = origins.next_offset;
        }
    }

    fn read_source(
        &mut self,
        plan: &Plan,
        centre: &str,
        comparison: &mut Comparison,
    ) -> Result<(), StepError> {
        let (source, mut found) = self
            .sources
            .get(&plan.source)
            .ok_or_else(unexpected)?
            .clone();
        let mut left = plan.offsets.clone();
        while !left.is_empty() {
            let request = Request::Source(left.clone(), centre.to_owned());
            let Response::Source(runs, next) = self.session.step(&source, &request)? else {
                return Err(unexpected());
            };
            for run in runs {
                comparison.handle_source(plan.source, run, &mut found);
            }
            self.advance(&mut left, next)?;
        }
        if let Some(conclusion) = comparison.conclusion(plan.source) {
            self.session.step(&source, &Request::Conclude(conclusion))?;
        }
        self.sources.insert(plan.source, (source, found));
        Ok(())
    }

    fn advance(&mut self, left: &mut Range<i64>, next: i64) -> Result<(), StepError> {
        if next <= left.start {
            return Err(StepError::Topic(
                "a log was truncated during the verification; repeat it".to_owned(),
            ));
        }
        self.progress.0 += length(&(left.start..next.min(left.end)));
        left.start = next;
        if self.shown_at.elapsed() >= INTERVAL {
            self.show_progress();
        }
        Ok(())
    }

    fn show_progress(&mut self) {
        self.shown_at = Instant::now();
        let percent = self
            .progress
            .0
            .saturating_mul(100)
            .checked_div(self.progress.1)
            .unwrap_or(100);
        write_to_terminal(&format!(
            "{percent}% compared, {} downloaded\n",
            size(self.downloaded_bytes)
        ));
    }
}
