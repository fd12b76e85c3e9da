//! Writing commits: the next one gets its place in the ring and one durable write.
//!
//! What it is        [`Journal::run_writer`], as many of these futures as commits in flight.
//! What it is not    it tells nobody that a commit is finished (`release.rs`), nor does it make
//!                   room in the ring (`ring_keeper.rs`).
//! Invariants        commits are numbered without gaps in the order in which they take their place.

use std::time::Duration;

use storage_segments::aligned_buffer::AlignedBuffer;
use storage_segments::disk::{Clock, Disk};
use storage_segments::limits::COMPRESSED_COMMIT_BYTES_MIN;
use storage_segments::notify::run_first;

use super::format::{COMMIT_HEADER_BYTES, CommitHeader, seal_commit};
use super::release::{CommitSink, InFlight};
use super::scheduler::Decision;
use super::{Journal, State, commit_capacity};
use crate::options::CommitInterval;

enum Step<F> {
    Idle,
    Pause(Duration),
    /// For the flush budget. Background work may use the disk meanwhile.
    Hold(Duration),
    /// Announced records have to join the open commit first.
    Collect,
    RingFull,
    Stop,
    Write {
        file: F,
        position: u64,
        buffer: AlignedBuffer,
        number: u64,
        waiters: u32,
        /// Its length before compression, if it has record batches.
        batch_bytes: Option<usize>,
    },
    Nothing {
        number: u64,
        buffer: AlignedBuffer,
    },
}

impl<D: Disk, C: Clock> Journal<D, C> {
    /// Writes commits until the journal stops or fails; as many of these futures as commits in
    /// flight.
    pub async fn run_writer(&self, sink: &impl CommitSink) {
        loop {
            let (work_seen, ring_seen) = (self.work.seen(), self.ring_changed.seen());
            let step = self.next_step();
            let is_auto = matches!(self.shape.commit_interval, CommitInterval::Auto);
            self.pacer
                .set_commit_pending(is_auto && matches!(step, Step::Pause(_)));
            match step {
                Step::Idle => self.work.after(work_seen).await,
                Step::Hold(pause) => {
                    run_first(self.clock.sleep(pause), self.work.after(work_seen)).await
                }
                Step::Pause(pause) => self.pause(pause, work_seen).await,
                Step::Collect => self.collect_announced(),
                Step::RingFull => self.ring_changed.after(ring_seen).await,
                Step::Stop => return,
                Step::Nothing { number, buffer } => {
                    self.finish(number, buffer, Ok(()), Duration::ZERO, sink);
                }
                Step::Write {
                    file,
                    position,
                    buffer,
                    number,
                    waiters,
                    batch_bytes,
                } => {
                    let started = self.clock.now();
                    let flush_time = self.state.borrow().scheduler.flush_time();
                    let shared_commit = self.pacer.handle_commit_started(flush_time);
                    let (result, buffer) = self.disk.write(&file, position, buffer).await;
                    let took = self.clock.now().saturating_sub(started);
                    drop(shared_commit);
                    self.pacer.handle_commit_finished();
                    self.measure(took, buffer.len(), waiters, batch_bytes);
                    self.finish(number, buffer, result, took, sink);
                }
            }
        }
    }

    /// Lets the open commit gather. Only a fixed interval does not depend on what arrives.
    async fn pause(&self, pause: Duration, work_seen: u64) {
        let sleep = self.clock.sleep(pause);
        match self.shape.commit_interval {
            CommitInterval::Fixed(_) => sleep.await,
            CommitInterval::Auto => {
                let pacing = self.pacer.changes();
                let change = run_first(self.work.after(work_seen), pacing.after(pacing.seen()));
                run_first(sleep, change).await;
            }
        }
    }

    /// Reports a finished write to the scheduler and, if it carried records, to the pacer.
    fn measure(&self, took: Duration, bytes: usize, waiters: u32, batch_bytes: Option<usize>) {
        let mut state = self.state.borrow_mut();
        let queued = state.waiters();
        state
            .scheduler
            .handle_finished(took, bytes, waiters, queued);
        if let Some(bytes) = batch_bytes {
            let flush_time = state.scheduler.flush_time();
            self.pacer.handle_records_committed(bytes, flush_time);
        }
    }

    fn next_step(&self) -> Step<D::File> {
        let mut state = self.state.borrow_mut();
        let has_announced = state.announced.due_at.is_some();
        if state.poisoned.is_some() {
            return if has_announced {
                Step::Collect
            } else {
                Step::Stop
            };
        }
        if state.sealed.is_empty() {
            if state.open.entries == 0 && !has_announced {
                // All announced records may have been refused.
                (state.open.is_urgent, state.open.due_at) = (false, None);
                return if state.stopping {
                    Step::Stop
                } else {
                    Step::Idle
                };
            }
            let is_due = state.open.is_urgent || state.stopping || self.shape.store_nothing;
            if !is_due {
                let Some(due_at) = state.due_at() else {
                    return Step::Idle;
                };
                let pause = due_at.saturating_sub(self.clock.now());
                if !pause.is_zero() {
                    return Step::Hold(pause);
                }
                state.open.is_urgent = true;
            }
            if let Some(wait) = self.wait_before_commit(&mut state) {
                return wait;
            }
        }
        if self.shape.store_nothing {
            return state.take_nothing();
        }
        if self.pacer.has_disk()
            && !state.stopping
            && let Some(pause) = state.scheduler.wait_for_background(self.clock.now())
        {
            return Step::Pause(pause);
        }
        match has_announced {
            true => Step::Collect,
            false => self.take_commit(&mut state),
        }
    }

    fn wait_before_commit(&self, state: &mut State<D::File>) -> Option<Step<D::File>> {
        if state.stopping || self.shape.store_nothing {
            return None;
        }
        let (now, is_writing) = (self.clock.now(), !state.in_flight.is_empty());
        let waiters = state.waiters();
        match state.scheduler.decide(now, waiters, is_writing) {
            Decision::Write => None,
            Decision::WaitUntil(due) => Some(Step::Pause(due.saturating_sub(now))),
            // The writer of that commit takes the next step.
            Decision::WaitForCommit => Some(Step::Idle),
        }
    }

    /// Compresses the next commit if it is large. It then takes no more entries.
    fn compress_next(&self, state: &mut State<D::File>) {
        let next = state.sealed.front().unwrap_or(&state.open);
        let bytes_min = COMPRESSED_COMMIT_BYTES_MIN.min(self.shape.commit_bytes as usize >> 4);
        if next.buffer.len() <= bytes_min
            || next.plain_bytes.is_some()
            || state.ring.total_bytes() - state.ring.growth_bytes() < state.compressed_ring_bytes
        {
            return;
        }
        if state.sealed.is_empty() {
            state.seal_open(commit_capacity(&self.shape));
        }
        if let Some(commit) = state.sealed.front_mut() {
            commit.plain_bytes = Some(commit.buffer.len());
            state.compressor.compress(&mut commit.buffer);
        }
    }

    fn take_commit(&self, state: &mut State<D::File>) -> Step<D::File> {
        self.compress_next(state);
        let number = state.next_number;
        let length = state
            .sealed
            .front()
            .map_or(state.open.buffer.len(), |commit| commit.buffer.len());
        let padded = length.next_multiple_of(self.shape.block_bytes as usize);
        let chain = (number, state.previous_crc);
        let Some(place) = state.ring.place(chain, padded as u64) else {
            return Step::RingFull;
        };
        if state.sealed.is_empty() {
            state.seal_open(commit_capacity(&self.shape));
        }
        let Some(mut commit) = state.sealed.pop_front() else {
            return Step::Idle;
        };
        let entry_bytes = commit.plain_bytes.unwrap_or(commit.buffer.len()) - COMMIT_HEADER_BYTES;
        let header = CommitHeader {
            number,
            acknowledged: state.acknowledged,
            incarnation: self.incarnation,
            previous_crc: state.previous_crc,
            shard: self.shape.shard,
            entry_count: commit.entries,
            block_bytes: self.shape.block_bytes,
        };
        state.previous_crc = seal_commit(&mut commit.buffer, &header);
        state.next_number += 1;
        state.stats.entry_bytes += entry_bytes as u64;
        let now = self.clock.now();
        state.scheduler.handle_started(now, commit.waiters);
        let is_in_budget = (state.budget.as_mut()).is_none_or(|budget| budget.handle_commit(now));
        state.stats.prompt_commits += u64::from(commit.is_awaited && !is_in_budget);
        if commit.has_batches {
            state.last_batches_at = Some(now);
        }
        state.in_flight.push_back(InFlight {
            number,
            done: false,
            releases: commit.releases,
        });
        Step::Write {
            file: place.file,
            position: place.position,
            buffer: commit.buffer,
            number,
            waiters: commit.waiters,
            batch_bytes: commit.has_batches.then_some(entry_bytes),
        }
    }
}

impl<F> State<F> {
    /// The open commit is finished at once: nothing is stored.
    fn take_nothing(&mut self) -> Step<F> {
        let number = self.next_number;
        self.next_number += 1;
        self.open.entries = 0;
        self.open.waiters = 0;
        self.open.is_urgent = false;
        let releases = std::mem::replace(
            &mut self.open.releases,
            self.spare_releases.pop().unwrap_or_default(),
        );
        self.in_flight.push_back(InFlight {
            number,
            done: false,
            releases,
        });
        Step::Nothing {
            number,
            buffer: AlignedBuffer::with_capacity(0),
        }
    }
}
