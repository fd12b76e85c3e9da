//! Reads a batch back from the centre. The rule is in [`mirror_policy::target_codec`].

use kafka_lite::api::fetch::FetchResponse;
use mirror_client::fetched::first_header;
use mirror_policy::limits::FETCH_WAIT;
use mirror_policy::target_codec::BACKLOG_BATCHES_MIN;
use mirror_policy::time::Now;
use mirror_state::progress::LaneKey;

use super::Mirror;
use crate::lane::Lane;
use crate::purpose::Purpose;

impl Mirror {
    /// Fetches the lane's last acknowledged batch, if its next ones could be large.
    pub(super) fn request_codec(&mut self, now: &Now, lane: &mut Lane) {
        if lane.backlog_batches >= BACKLOG_BATCHES_MIN
            && lane.is_proven
            && lane.adaptations.target_codec.is_due(now.monotonic)
            && self.wants_large_batches(lane)
            && let Some(offset) = lane.progress.acknowledged_offset
            && let Some(target) = &lane.progress.target
            && let Some(leader) = self.link.metadata.leader(&target.topic, target.partition)
            && let Some(id) = self.link.ready_connection(&leader)
            && let Ok(()) = self.ask_fetch(
                now,
                (id, target),
                (offset, 1),
                FETCH_WAIT,
                Purpose::Codec(lane.key),
            )
        {
            lane.adaptations
                .target_codec
                .handle_requested(now.monotonic);
        }
    }

    pub(super) fn handle_codec(&mut self, now: &Now, key: LaneKey, response: &FetchResponse<'_>) {
        if let Some(lane) = self.lanes.get_mut(&key) {
            let sent = lane.compression(now, self.options.compression);
            let stored = first_header(response).and_then(|header| header.compression().ok());
            let codec = &mut lane.adaptations.target_codec;
            codec.handle_response(now.monotonic, sent, stored);
        }
    }
}
