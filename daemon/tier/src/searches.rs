//! The searches by time that one shard runs in the bucket.
//!
//! A search outlives a caller that gives up, and its result waits for the next attempt. A topic
//! gets only a share of the searches, so that its hanging objects delay no other topic.

use std::cell::{OnceCell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use daemon_node::partition::Partition;
use daemon_node::shard::Shard;
use daemon_node::shard::service::TimeSearch;
use daemon_runtime::notify::Notify;
use daemon_runtime::task;
use kafka_lite::record_batch::TimestampedOffset;
use storage_segments::disk::Clock;
use tier::key::LogId;
use tier::{State, TierError};

use crate::limits::{SEARCH_PATIENCE, SEARCH_RESULTS_MAX, SEARCHES, SEARCHES_PER_TOPIC};
use crate::{TierService, downloads, log_id};

type Found = Result<Option<(TimestampedOffset, i32)>, TierError>;

/// All that a result depends on.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Query {
    log: LogId,
    search: TimeSearch,
    state: State,
    local_start: i64,
}

struct Search {
    query: Query,
    started_at: Duration,
    result: OnceCell<Found>,
}

/// Those that run, and those whose result nobody has taken; the oldest first.
#[derive(Default)]
pub(crate) struct Searches {
    all: RefCell<Vec<Rc<Search>>>,
    ended: Notify,
}

impl Searches {
    fn find(&self, query: &Query) -> Option<Rc<Search>> {
        self.all
            .borrow()
            .iter()
            .find(|one| one.query == *query)
            .cloned()
    }

    fn remove(&self, search: &Rc<Search>) {
        self.all.borrow_mut().retain(|one| !Rc::ptr_eq(one, search));
    }

    /// The newest of the searches that leave no slot for `log`; `None` if there is one.
    fn blocker(&self, log: LogId) -> Option<Rc<Search>> {
        let all = self.all.borrow();
        let running = || all.iter().filter(|one| one.result.get().is_none());
        let mut own = running().filter(|one| one.query.log.topic_id == log.topic_id);
        let blocker = own.nth(SEARCHES_PER_TOPIC - 1);
        blocker.or_else(|| running().nth(SEARCHES - 1)).cloned()
    }

    fn start(&self, shard: &Rc<Shard>, partition: &Rc<Partition>, query: Query) -> Rc<Search> {
        let search = Rc::new(Search {
            query,
            started_at: shard.clock().now(),
            result: OnceCell::new(),
        });
        let mut all = self.all.borrow_mut();
        if all.len() >= SEARCH_RESULTS_MAX
            && let Some(oldest) = all.iter().position(|one| one.result.get().is_some())
        {
            all.remove(oldest);
        }
        all.push(Rc::clone(&search));
        let searching = downloads::search(
            Rc::clone(shard),
            Rc::clone(partition),
            query.state,
            query.search,
        );
        let (shard, own) = (Rc::clone(shard), Rc::clone(&search));
        task::spawn(async move {
            let (found, searches) = (searching.await, &shard.service::<TierService>().searches);
            if own.result.get_or_init(|| found).is_err() {
                searches.remove(&own);
            }
            searches.ended.notify();
        });
        search
    }
}

/// Starts a search or joins it. Fails as soon as it waits for one that has run for too long.
pub(crate) async fn search(
    shard: Rc<Shard>,
    partition: Rc<Partition>,
    state: State,
    search: TimeSearch,
) -> Found {
    let searches = &shard.service::<TierService>().searches;
    let query = Query {
        log: log_id(&partition, state.series),
        search,
        state,
        local_start: partition.local_start_offset(),
    };
    loop {
        let awaited = searches
            .find(&query)
            .or_else(|| searches.blocker(query.log));
        let awaited = awaited.unwrap_or_else(|| searches.start(&shard, &partition, query));
        if awaited.result.get().is_none() {
            let left = (awaited.started_at + SEARCH_PATIENCE).checked_sub(shard.clock().now());
            let slow = || TierError::Unavailable("a search has not ended yet".to_owned());
            searches
                .ended
                .wait_at_most(Some(left.ok_or_else(slow)?))
                .await;
        }
        if let Some(found) = awaited.result.get().filter(|_| awaited.query == query) {
            searches.remove(&awaited);
            return found.clone();
        }
    }
}
