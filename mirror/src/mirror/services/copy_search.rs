//! Searches the targets for records that only another copy of this data directory can have sent.
//!
//! That reveals a restored disk image to a downlink whose position the centre does not keep.
//!
//! Invariants        1. it obeys the pause, the windows, the rate and the monthly cap.
//!                   2. it runs once, and finding nothing proves nothing.
//!                   3. a record is foreign only if neither the stored state nor the lane's own
//!                      producer id accounts for it.

use std::time::Duration;

use kafka_lite::order::StableSort;
use mirror_client::SendFault;
use mirror_client::fetched::{listed_offset, visit_records};
use mirror_policy::time::Now;
use mirror_state::progress::LaneKey;

use crate::mirror::Mirror;
use crate::mirror::place::EARLIEST;
use crate::purpose::{Answer, Purpose};
use crate::schedule::Gate;

/// The lanes that are searched: those that have sent the most.
const LANES_MAX: usize = 4;

/// The fetches for one lane, and the bytes of each.
const FETCHES_MAX: u32 = 4;
const FETCH_BYTES: i32 = 64 << 10;

#[derive(Debug)]
struct LaneSearch {
    key: LaneKey,
    /// The next offset at the target; `None` until its log start is known.
    offset: Option<i64>,
    fetch_count: u32,
}

#[derive(Debug, Default)]
pub(super) struct CopySearch {
    has_begun: bool,
    /// The last one is being searched.
    lanes: Vec<LaneSearch>,
    is_sent: bool,
    found_ms: Option<i64>,
}

impl CopySearch {
    pub(super) fn wants_link(&self) -> bool {
        !self.lanes.is_empty()
    }

    /// A lost request counts as a fetch, so that a centre which closes the connection ends it.
    pub(super) fn handle_lost(&mut self) {
        self.is_sent = false;
        if let Some(search) = self.lanes.last_mut() {
            search.fetch_count += 1;
        }
    }
}

impl Mirror {
    /// Starts the search, unless it has run.
    pub fn search_for_copy(&mut self, now: &Now) {
        if self.services.copy_search.has_begun {
            return;
        }
        let mut lanes = Vec::from_iter(self.lanes.values());
        lanes.retain(|lane| !lane.key.source.is_retry());
        lanes.stable_sort_by_key(|lane| lane.progress.mirrored_records);
        for lane in lanes.iter().skip(lanes.len().saturating_sub(LANES_MAX)) {
            self.services.copy_search.has_begun = true;
            self.services.copy_search.lanes.push(LaneSearch {
                key: lane.key,
                offset: None,
                fetch_count: 0,
            });
        }
        // The downlink has just reached the centre.
        self.link.end_backoff();
        self.drive(now);
    }

    /// Whether the search has yet to end.
    #[must_use]
    pub fn is_searching_for_copy(&self) -> bool {
        self.services.copy_search.wants_link()
    }

    /// The latest timestamp among the records of another copy that the search has found.
    #[must_use]
    pub fn found_copy_ms(&self) -> Option<i64> {
        self.services.copy_search.found_ms
    }

    pub(in crate::mirror) fn pump_copy_search(&mut self, now: &Now) {
        while self.services.copy_search.wants_link()
            && !self.services.copy_search.is_sent
            && self.gate(now) == Gate::Open
        {
            match self.send_copy_request(now) {
                Some(Ok(())) => self.services.copy_search.is_sent = true,
                Some(Err(SendFault::Busy)) => return,
                Some(Err(SendFault::Unsupported)) | None => {
                    self.services.copy_search.lanes.pop();
                }
            }
        }
    }

    /// `None` if the lane cannot be searched any further.
    fn send_copy_request(&mut self, now: &Now) -> Option<Result<(), SendFault>> {
        let search = self.services.copy_search.lanes.last();
        let search = search.filter(|search| search.fetch_count < FETCHES_MAX)?;
        let offset = search.offset;
        let lane = self.lanes.get(&search.key)?;
        if !self.link.metadata.is_current(&lane.target_topic) {
            return Some(Err(SendFault::Busy));
        }
        let placed = lane.progress.target.as_ref();
        let partition = placed.map_or(lane.key.source.partition, |target| target.partition);
        let target = self.find_target(&lane.target_topic, partition)?;
        let leader = self.link.metadata.leader(&lane.target_topic, partition)?;
        let Some(connection) = self.link.connection_to(now, &leader) else {
            return Some(Err(SendFault::Busy));
        };
        let to = (connection, &target);
        let purpose = Purpose::CopySearch;
        Some(match offset {
            None => self.ask_offset(now, to, EARLIEST, purpose),
            Some(offset) => self.ask_fetch(now, to, (offset, FETCH_BYTES), Duration::ZERO, purpose),
        })
    }

    pub(in crate::mirror) fn handle_copy_response(&mut self, now: &Now, answer: &Answer) {
        self.traffic.spend(now, answer.frame.len() as u64);
        self.services.copy_search.is_sent = false;
        if let Some(mut search) = self.services.copy_search.lanes.pop()
            && let Some(next_offset) = self.read_copy_response(&search, answer)
        {
            search.fetch_count += u32::from(search.offset.is_some());
            search.offset = Some(next_offset);
            self.services.copy_search.lanes.push(search);
        }
    }

    /// The offset at which the search of a lane continues, if it does.
    fn read_copy_response(&mut self, search: &LaneSearch, answer: &Answer) -> Option<i64> {
        let lane = self.lanes.get(&search.key)?;
        let Some(offset) = search.offset else {
            let log_start = listed_offset(&answer.read().ok()?).ok()?;
            return Some(log_start.max(lane.inheritance.target_end));
        };
        let site = &self.options.site;
        let found_ms = &mut self.services.copy_search.found_ms;
        let mut is_over = false;
        let next_offset = visit_records(&answer.read().ok()?, offset, |batch, record| {
            let source_offset = site.own_offset(&lane.key.source, record.headers);
            is_over = source_offset.is_some_and(|offset| !lane.accounts_for(offset));
            if is_over && !lane.may_have_sent_under(batch.producer_id) {
                *found_ms = Some(record.timestamp).max(*found_ms);
            }
            !is_over
        });
        next_offset.ok().filter(|_| !is_over)
    }
}
