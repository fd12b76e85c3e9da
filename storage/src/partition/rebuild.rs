//! Rebuilding the producers that a truncation removed from the table.
//!
//! What it is        a search of batch headers, backwards from the log end in growing steps, until
//!                   each producer has a batch again.
//! Why               the table holds five batches of each producer. When all five are cut, the
//!                   producer would be unknown, and an unknown producer may send any sequence.

use std::collections::{BTreeMap, VecDeque};

use kafka_lite::limits::PRODUCER_BATCHES;
use kafka_lite::order::CollectByInsert;
use kafka_lite::record_batch::BatchHeader;
use storage_segments::disk::{Clock, Disk};
use storage_segments::limits::{PRODUCER_SEARCH_BYTES_MAX, PRODUCER_SEARCH_FIRST_OFFSETS};
use storage_segments::segment::SegmentError;

use crate::engine::EngineState;
use crate::partition::state::Log;

/// The state of one search.
struct Search {
    /// The latest batches found for each producer, oldest first.
    found: BTreeMap<i64, VecDeque<BatchHeader>>,
    /// The same for the current step.
    step: BTreeMap<i64, VecDeque<BatchHeader>>,
    /// Every batch at and above this offset has been visited.
    start_offset: i64,
    bytes: u64,
}

impl Search {
    /// Takes a batch of the current step; they come in offset order.
    fn visit(&mut self, header: &BatchHeader) {
        self.start_offset = self.start_offset.min(header.base_offset);
        self.bytes += header.size_bytes as u64;
        if self.found.contains_key(&header.producer_id) {
            let batches = self.step.entry(header.producer_id).or_default();
            if batches.len() == PRODUCER_BATCHES {
                batches.pop_front();
            }
            batches.push_back(*header);
        }
    }

    fn end_step(&mut self) {
        for (producer_id, earlier) in std::mem::take(&mut self.step) {
            let batches = self.found.entry(producer_id).or_default();
            let missing = PRODUCER_BATCHES - batches.len();
            for header in earlier.into_iter().rev().take(missing) {
                batches.push_front(header);
            }
        }
    }

    fn is_done(&self) -> bool {
        self.bytes >= PRODUCER_SEARCH_BYTES_MAX || !self.found.values().any(VecDeque::is_empty)
    }
}

impl<D: Disk, C: Clock> EngineState<D, C> {
    /// Puts the producers `lost` back into the log's table, as far as the log has batches of them.
    /// Nothing else changes the log meanwhile.
    pub(crate) async fn rebuild_producers(
        &self,
        log: &Log<D>,
        lost: Vec<i64>,
    ) -> Result<(), SegmentError> {
        if lost.is_empty() {
            return Ok(());
        }
        let end_offset = log.state.borrow().log_end_offset;
        let batches = self.find_last_batches(log, lost, end_offset).await?;
        let now_ms = self.producer_now_ms();
        let mut state = log.state.borrow_mut();
        let before = state.producers.len();
        for header in &batches {
            state.producers.record_stored(header, now_ms);
        }
        self.producers.add(state.producers.len() - before);
        // No checkpoint has these producers: one is due before their batches are deleted.
        state.producers_kept_to = 0;
        Ok(())
    }

    /// The last batches of `producers` below `end_offset`; those of one producer in offset order.
    pub(super) async fn find_last_batches(
        &self,
        log: &Log<D>,
        producers: Vec<i64>,
        end_offset: i64,
    ) -> Result<Vec<BatchHeader>, SegmentError> {
        let mut search = Search {
            found: producers
                .into_iter()
                .map(|id| (id, VecDeque::new()))
                .collect_by_insert(),
            step: BTreeMap::new(),
            start_offset: end_offset,
            bytes: 0,
        };
        search_buffer(log, &mut search);
        self.search_segments(log, &mut search).await?;
        Ok(search.found.into_values().flatten().collect())
    }

    async fn search_segments(&self, log: &Log<D>, search: &mut Search) -> Result<(), SegmentError> {
        let mut step_offsets = PRODUCER_SEARCH_FIRST_OFFSETS;
        while !search.is_done() {
            let end = search.start_offset;
            let Some(segment) = log.state.borrow().segments.last_starting_below(end) else {
                break;
            };
            let reader = segment.reader(&self.store, log).await?;
            let start = end.saturating_sub(step_offsets).max(segment.base_offset());
            search.start_offset = start;
            let visited = reader.visit_headers(start..end, |header| search.visit(header));
            visited.await?;
            search.end_step();
            step_offsets = step_offsets.saturating_mul(2);
        }
        Ok(())
    }
}

fn search_buffer<D: Disk>(log: &Log<D>, search: &mut Search) {
    let end_offset = search.start_offset;
    for batch in log.state.borrow().buffer.iter() {
        if batch.base_offset < end_offset
            && let Ok(header) = BatchHeader::decode(&batch.bytes)
        {
            // A large batch keeps the base offset that it arrived with.
            let base_offset = batch.base_offset;
            search.visit(&BatchHeader {
                base_offset,
                ..header
            });
        }
    }
    search.end_step();
}
