//! The requests that a mirror makes for other components, over its own link.
//!
//! It sends the gateway's status record (`heartbeat.rs`), keeps the downlink's positions
//! (`group.rs`), searches for a restored image (`copy_search.rs`), and reads the centre for
//! `sluice mirror verify` (`verification.rs`). Only these files see the fields of [`Services`].

use std::time::Duration;

use mirror_policy::time::Now;

use self::copy_search::CopySearch;
use self::group::Group;
pub use self::group::ReadId;
use self::heartbeat::Heartbeat;
pub use self::heartbeat::{CLOCK_HEADER, STATUS_TOPIC, StatusProgress, StatusRecord};
use self::verification::Queries;
pub use self::verification::{Download, Polled};

mod copy_search;
mod group;
mod heartbeat;
mod verification;

/// The requests that wait or are in flight. Each of them may open a connection.
#[derive(Debug, Default)]
pub(super) struct Services {
    heartbeat: Heartbeat,
    group: Group,
    copy_search: CopySearch,
    queries: Queries,
}

impl Services {
    pub(super) fn wants_link(&self) -> bool {
        self.heartbeat.wants_link()
            || self.queries.wants_link()
            || self.group.wants_link()
            || self.copy_search.wants_link()
    }

    /// Whether a link that is down is a fault of the mirror. The downlink reports its own.
    pub(super) fn depends_on_link(&self) -> bool {
        self.is_status_pending() || self.queries.wants_link()
    }

    /// Whether a status record is not acknowledged yet.
    pub(super) fn is_status_pending(&self) -> bool {
        self.heartbeat.is_pending()
    }

    /// All timers, because the caller skips those that it has handled.
    pub(super) fn timers(&self) -> [Option<Duration>; 3] {
        [
            self.heartbeat.retry_at,
            self.queries.poll_timeout(),
            self.group.poll_timeout(),
        ]
    }

    /// Drops abandoned queries, and lets the positions be read or committed when that is due.
    pub(super) fn handle_time(&mut self, now: &Now) {
        self.queries.expire(now);
        self.group.handle_time(now);
    }

    /// The operator may have removed the cause of a refusal.
    pub(super) fn end_pause(&mut self) {
        self.group.end_pause();
    }

    pub(super) fn handle_status_lost(&mut self) {
        self.heartbeat.handle_lost();
    }

    pub(super) fn handle_search_lost(&mut self) {
        self.copy_search.handle_lost();
    }

    pub(super) fn handle_queries_lost(&mut self, ids: &[u64]) {
        self.queries.handle_lost(ids);
    }
}
