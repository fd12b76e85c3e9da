//! Events of the connections to the centre, and the requests that are lost with a connection.

use mirror_client::{CloseCause, ConnectionId};
use mirror_policy::time::Now;

use super::Mirror;
use crate::lane::Lane;
use crate::purpose::Purpose;

impl Mirror {
    /// A connection is open.
    pub fn handle_connected(&mut self, now: &Now, connection: ConnectionId) {
        self.link.handle_connected(now, connection);
        self.review_clock_on_connect();
        self.drive(now);
    }

    /// A connection could not be opened, or is gone.
    pub fn handle_closed(
        &mut self,
        now: &Now,
        connection: ConnectionId,
        cause: CloseCause,
        reason: &str,
    ) {
        let lost = self
            .link
            .handle_closed(now, &mut self.random, connection, cause, reason);
        self.handle_lost(lost);
        self.drive(now);
    }

    /// Bytes of a frame have come that is not whole yet.
    pub fn handle_arriving(&mut self, now: &Now, connection: ConnectionId, bytes: u64) {
        self.link.handle_arriving(now, connection, bytes);
        self.watchdog.restart(now);
        self.drive(now);
    }

    /// A frame came, without its length prefix.
    pub fn handle_frame(&mut self, now: &Now, connection: ConnectionId, frame: Vec<u8>) {
        let (was_up, bytes) = (self.link.is_up(), frame.len() as u64);
        let answer = self
            .link
            .handle_frame(now, &mut self.random, connection, frame);
        let handled = match answer {
            Ok(Some(answer)) => {
                self.checks.handle_response(connection);
                self.handle_answer(now, connection, &answer)
            }
            Ok(None) => {
                // A login or metadata, whose request is about as large.
                self.checks.charge_overhead(now, 2 * bytes);
                self.wake_all();
                Ok(())
            }
            Err(reason) => Err(reason),
        };
        if std::mem::take(&mut self.link.clusters.has_changed) {
            // Producer ids and offsets of the old cluster mean nothing to the new one.
            self.lanes.values_mut().for_each(Lane::enter_placing);
        }
        if !was_up && self.link.is_up() {
            // What was not possible before says nothing of this connection.
            self.watchdog.restart(now);
        }
        if let Err(reason) = handled {
            let lost = self.link.close(now, &mut self.random, connection, &reason);
            self.handle_lost(lost);
        }
        if let Some(deposed) = self.link.take_deposed() {
            let lost = self.link.abandon(now, &mut self.random, deposed);
            self.handle_lost(lost);
        }
        self.drive(now);
    }

    pub(super) fn close_all(&mut self, now: &Now, reason: &str) {
        for id in self.link.ids() {
            let lost = self.link.close(now, &mut self.random, id, reason);
            self.handle_lost(lost);
        }
    }

    /// Requests that will not be answered.
    pub(super) fn handle_lost(&mut self, lost: Vec<Purpose>) {
        self.time.handle_disconnected();
        for lane in self.lanes.values_mut() {
            lane.handle_disconnected();
        }
        for purpose in lost {
            match purpose {
                Purpose::Produce(batches, load) => {
                    self.traffic.handle_lost(load);
                    for (key, first_offset) in batches {
                        if let Some(lane) = self.lanes.get_mut(&key) {
                            lane.handle_dropped(first_offset);
                            lane.handle_lost(first_offset);
                        }
                        self.statistics.count_retry();
                    }
                }
                Purpose::CopySearch => self.services.handle_search_lost(),
                Purpose::Group => self.handle_group_lost(),
                Purpose::Verify(ids) => self.services.handle_queries_lost(&ids),
                Purpose::Receipt(key) => {
                    let lane = self.lanes.get_mut(&key);
                    if let Some(check) = lane.and_then(|lane| lane.receipt_state.check.as_mut()) {
                        check.handle_failed();
                    }
                }
                Purpose::Status => self.services.handle_status_lost(),
                Purpose::Clock => self.time.handle_request_lost(),
                Purpose::TargetSettings => self.checks.handle_settings_lost(self.time.last_input()),
                Purpose::LogStart(_) => self.checks.handle_log_start_lost(),
                Purpose::Probe(key) => {
                    if let Some(lane) = self.lanes.get_mut(&key) {
                        lane.handle_probe_lost();
                    }
                }
                Purpose::ProducerId(key) => {
                    if let Some(lane) = self.lanes.get_mut(&key) {
                        lane.is_asking = false;
                    }
                }
                Purpose::Describe(key) | Purpose::ListOffsets(key) | Purpose::TailFetch(key) => {
                    if let Some(lane) = self.lanes.get_mut(&key) {
                        lane.enter_placing();
                    }
                }
                Purpose::Codec(_) => {}
            }
        }
        self.wake_all();
    }
}
