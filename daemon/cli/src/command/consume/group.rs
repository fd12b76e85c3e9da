//! Consuming as a member of a group.
//!
//! What it is        join, read what is ours, commit what was printed, join again when the group
//!                   changes, leave.
//! Invariants        1. an offset is committed only after the records before it were written to
//!                      standard output.

use std::collections::BTreeMap;
use std::thread;

use daemon_client::committed::committed_offsets;
use daemon_client::fetch::{Delivery, Fetcher};
use daemon_client::limits::FETCH_WAIT;
use daemon_client::member::{Member, Standing};
use daemon_client::offsets::TopicPartition;
use daemon_client::{ClientError, Cluster};

use super::{ConsumeArguments, Printer, check_reader};
use crate::command::client::CommandError;
use crate::command::interrupt::Interrupt;

/// One member, reading.
pub(super) struct GroupReader<'a> {
    group: &'a str,
    arguments: &'a ConsumeArguments,
    interrupt: &'a Interrupt,
    member: Member,
    /// As the coordinator saw it last.
    standing: Standing,
    /// Where reading goes on after what was printed, or begins; not committed yet.
    printed: BTreeMap<TopicPartition, i64>,
    /// Records that are not written whole, by where they end in the text: what to commit then.
    unwritten: BTreeMap<usize, (TopicPartition, i64)>,
}

impl<'a> GroupReader<'a> {
    pub(super) fn new(
        group: &'a str,
        arguments: &'a ConsumeArguments,
        interrupt: &'a Interrupt,
    ) -> Self {
        Self {
            group,
            arguments,
            interrupt,
            member: Member::new(group, &arguments.topics),
            standing: Standing::Lost,
            printed: BTreeMap::new(),
            unwritten: BTreeMap::new(),
        }
    }

    /// Reads until the end, then leaves the group, whatever the end was.
    pub(super) fn run(
        &mut self,
        cluster: &mut Cluster,
        fetcher: &mut Fetcher,
        printer: &mut Printer<'_>,
    ) -> Result<(), CommandError> {
        let done = self.read(cluster, fetcher, printer);
        let committed = match done {
            Ok(()) => self.commit_last(cluster),
            Err(_) => Ok(()),
        };
        let left = self.member.leave(cluster);
        done?;
        committed?;
        Ok(left?)
    }

    fn read(
        &mut self,
        cluster: &mut Cluster,
        fetcher: &mut Fetcher,
        printer: &mut Printer<'_>,
    ) -> Result<(), CommandError> {
        while !self.interrupt.is_raised() {
            let joined = self.member.join(cluster, &|| self.interrupt.is_raised());
            let partitions = match joined {
                Err(_) if self.interrupt.is_raised() => break,
                joined => joined?,
            };
            self.standing = Standing::Member;
            self.take_back_unwritten(printer);
            self.assign(cluster, fetcher, &partitions)?;
            if !self.read_generation(cluster, fetcher, printer, partitions.is_empty())? {
                break;
            }
        }
        Ok(())
    }

    /// Reads until the group changes (true) or there is nothing more to read (false).
    fn read_generation(
        &mut self,
        cluster: &mut Cluster,
        fetcher: &mut Fetcher,
        printer: &mut Printer<'_>,
        is_idle: bool,
    ) -> Result<bool, CommandError> {
        while !self.interrupt.is_raised() {
            // The rest of a record that was begun before the group changed.
            printer.write(cluster, Some(self))?;
            if is_idle && !self.arguments.exit && !printer.is_time_over() {
                check_reader()?;
                thread::sleep(FETCH_WAIT);
            } else if fetcher.is_done() {
                return Ok(false);
            } else {
                printer.print(fetcher, cluster, Some(self))?;
                if self.unwritten.is_empty() {
                    self.printed.extend(fetcher.take_consumed());
                }
                if printer.is_enough() {
                    return Ok(false);
                }
            }
            match self.report(cluster)? {
                Standing::Member => {}
                Standing::Rebalancing => {
                    // The group may have gone on without us; the next join tells.
                    self.commit(cluster)?;
                    self.printed.clear();
                    return Ok(true);
                }
                Standing::Lost => {
                    self.printed.clear();
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Heartbeat and commit, when it is time for them.
    pub(super) fn report(&mut self, cluster: &mut Cluster) -> Result<Standing, ClientError> {
        if self.member.is_heartbeat_due() {
            self.standing = later_if_unreachable(self.member.heartbeat(cluster))?;
            if self.standing == Standing::Member {
                self.standing = self.commit(cluster)?;
            }
        }
        Ok(self.standing)
    }

    /// Whether the partitions were still ours when the coordinator was last asked.
    pub(super) fn is_member(&self) -> bool {
        self.standing == Standing::Member
    }

    /// A record was added to the text, which ends here now.
    pub(super) fn handle_added(&mut self, last: &Delivery<'_>, text_bytes: usize) {
        let next = last.record.offset + 1;
        self.unwritten
            .insert(text_bytes, (last.source.clone(), next));
    }

    /// So much of the text was written.
    pub(super) fn handle_written(&mut self, written_bytes: usize) {
        let rest = self.unwritten.split_off(&(written_bytes + 1));
        let written = std::mem::replace(&mut self.unwritten, rest);
        self.printed.extend(written.into_values());
    }

    /// The group has changed before all was written. A record that may have been begun is finished;
    /// the others are read again by whoever has their partitions now.
    fn take_back_unwritten(&mut self, printer: &mut Printer<'_>) {
        let unwritten = std::mem::take(&mut self.unwritten);
        if let Some((end, _)) = unwritten.first_key_value() {
            printer.take_back(unwritten.len() - 1, *end);
        }
    }

    fn commit(&mut self, cluster: &mut Cluster) -> Result<Standing, ClientError> {
        let done = self.member.commit(cluster, &self.printed);
        if matches!(done, Ok(Standing::Member)) {
            self.printed.clear();
        }
        later_if_unreachable(done)
    }

    /// At the end nobody joins again to find out: what was not committed is told.
    fn commit_last(&self, cluster: &mut Cluster) -> Result<(), ClientError> {
        match self.member.commit(cluster, &self.printed)? {
            Standing::Member => Ok(()),
            Standing::Rebalancing | Standing::Lost => Err(ClientError::Other(format!(
                "group {} rebalanced before the last commit: some records will be read again",
                self.group
            ))),
        }
    }

    /// Positions of our partitions: what the group committed, else where the arguments say. That
    /// is committed too: at the next start the end, for one, is after what has come meanwhile.
    fn assign(
        &mut self,
        cluster: &mut Cluster,
        fetcher: &mut Fetcher,
        partitions: &[TopicPartition],
    ) -> Result<(), ClientError> {
        let (range, isolation) = (self.arguments.offset.range, self.arguments.isolation);
        let mut positions = range.positions(cluster, partitions, isolation)?;
        let committed = committed_offsets(cluster, self.group)?;
        for (one, position) in &mut positions {
            // A commit would pass the skipped records, and the group would never get them.
            if let Some(end_time) = &mut position.end_time {
                end_time.skipped_max = 0;
                end_time.start_ms = None;
            }
            if let Some(offset) = committed.get(one) {
                position.next = *offset;
                position.first_wanted = *offset;
            } else if position.first_wanted == position.next {
                self.printed.insert(one.clone(), position.next);
            }
        }
        fetcher.assign(positions);
        Ok(())
    }
}

/// A broker that is away for a moment is no reason to end: fetching says so when it lasts.
fn later_if_unreachable(standing: Result<Standing, ClientError>) -> Result<Standing, ClientError> {
    match standing {
        Err(error) if error.is_connection() => Ok(Standing::Member),
        standing => standing,
    }
}
