//! A batch of the centre that exceeds the largest response.
//!
//! Skipping it would falsify a table, so its partition waits while the others are fetched. Each
//! attempt to fetch it costs the connection. So the partition mostly asks where the centre's log
//! begins, which shows a deletion, and only rarely fetches again, which shows a compaction.

use std::time::Duration;

use kafka_lite::api::fetch::FetchResponse;
use kafka_lite::record_batch::BatchHeader;
use mirror_client::{Answer, ConnectionId};
use mirror_policy::limits::OVERSIZED_ATTEMPT_BYTES;
use mirror_policy::refusal::price;
use mirror_policy::time::Now;

use super::Downlink;
use super::answers::Partitions;
use super::inlet::{Inlet, Locating, Phase};
use crate::question::Question;

/// The batch at which a partition waits.
#[derive(Debug)]
pub(super) struct Oversized {
    /// The offset after it.
    pub(super) end_offset: i64,
    /// When it is fetched again.
    fetch_at: Duration,
}

impl Inlet {
    /// Whether its next batch is known to be too large, and is not to be fetched yet.
    pub(super) fn is_held(&self, now: &Now) -> bool {
        let batch = self.oversized.as_ref();
        batch.is_some_and(|batch| batch.fetch_at > now.monotonic)
    }

    /// After each pause, a held partition asks where the centre's log begins.
    pub(super) fn watch_log_start(&mut self, now: &Now) {
        if self.phase == Phase::Flowing && self.is_held(now) && self.has_paused(now) {
            self.phase = Phase::Locating(Locating::LostStart);
        }
    }
}

impl Downlink {
    /// The first bytes of a response that is too large came. This ends the connection.
    pub fn handle_oversized(&mut self, now: &Now, connection: ConnectionId, head: &[u8]) {
        let random = &mut self.random;
        let (answer, mut lost) = self.link.handle_oversized(now, random, connection, head);
        if let Some(answer) = answer {
            self.hold_partition(now, &answer);
            lost.push(answer.purpose);
        }
        self.handle_lost(now, connection, lost);
        self.drive(now);
    }

    fn hold_partition(&mut self, now: &Now, answer: &Answer<Question>) {
        let (Question::Records(keys) | Question::Check(keys)) = &answer.purpose else {
            return;
        };
        let response: FetchResponse<'_> = answer.read().unwrap_or_default();
        let returned = Partitions::new(&response);
        // All held partitions share one retry budget.
        let held = self.inlets.values().filter(|inlet| inlet.is_held(now));
        let pause = price(OVERSIZED_ATTEMPT_BYTES * (held.count() as u64 + 1));
        for key in keys {
            self.with_inlet(*key, |downlink, inlet| {
                let Some(partition) = returned.of(inlet) else {
                    return;
                };
                let records = partition.records.as_ref();
                let header = records.and_then(|it| BatchHeader::decode(&it.contiguous()).ok());
                inlet.set_centre_ends(partition);
                inlet.oversized = Some(Oversized {
                    end_offset: header.map_or(partition.high_watermark, |it| it.next_offset()),
                    fetch_at: now.monotonic + pause,
                });
                downlink.keep_held(now, inlet);
            });
        }
    }

    /// The centre still has the batch.
    pub(super) fn keep_held(&self, now: &Now, inlet: &mut Inlet) {
        inlet.succeed();
        inlet.phase = Phase::Flowing;
        inlet.retry_at = Some(now.monotonic + self.options.metadata_age);
    }
}
