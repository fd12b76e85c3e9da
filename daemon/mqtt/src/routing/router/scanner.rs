//! The scan behind [`mqtt::routing::Discovery`]: one subscriber with the filters of all members.
//!
//! It runs on one shard of the home. Members reach it through [`super::membership`].
//!
//! Invariant: it reads every partition that a member's filters reach and that the member may have
//! no cursor in.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use backpressure::memory_budget::MemoryBudget;
use daemon_mqtt_storage::base::limits::{
    MQTT_EMPTY_READ_PAUSE, MQTT_LEADER_POLL_INTERVAL, MQTT_LEADER_WAIT,
};
use daemon_mqtt_storage::base::partitions::name_of;
use daemon_mqtt_storage::base::role;
use daemon_mqtt_storage::log::fetch::{Unreadable, high_watermark, stable_ends, wait_until_retry};
use daemon_mqtt_storage::log::messages::Messages;
use daemon_mqtt_storage::log::rules::order;
use daemon_mqtt_storage::log::{messages, rules};
use daemon_mqtt_storage::state::owner::owner_of;
use daemon_mqtt_storage::state::sessions;
use daemon_node::partition::DownloadPause;
use daemon_node::shard::Shard;
use daemon_node_base::ShardId;
use daemon_runtime::task;
use kafka_lite::catalog::Topic;
use mqtt::limits::DISCOVERY_RECORDS_PER_BATCH;
use mqtt::routing::{Discovery, FilterChange, Holder, Progress};
use mqtt::session::Cursor;
use mqtt_mapping::history::{History, Order};
use mqtt_mapping::partition::PartitionName;
use mqtt_mapping::record::StoredMessage;

use super::membership::{self, Claim, Found, Joined, Request};
use super::remote::confirm_filters;
use super::{Registration, Subscriber, read_pending, router};

/// The name in the loss list for records that were deleted before they were scanned.
const ANY_SESSION: &str = "(any session)";

/// The scan of one term of the home.
pub(crate) struct Scanner {
    pub(crate) core: RefCell<Discovery>,
    /// Present while there are members.
    registration: RefCell<Option<Rc<Registration>>>,
    /// The partitions for which a task reads pending records.
    reading: RefCell<BTreeSet<PartitionName>>,
    /// The partitions that have been read since the load.
    loaded: RefCell<BTreeSet<PartitionName>>,
    /// The version of the catalog up to which new partitions and rules are handled.
    version: Cell<u64>,
    /// The loaded members have their filters, and their partitions are read.
    is_open: Cell<bool>,
    opening_turn: Rc<MemoryBudget>,
    writing_turn: Rc<MemoryBudget>,
}

impl Default for Scanner {
    fn default() -> Self {
        Self {
            core: RefCell::default(),
            registration: RefCell::default(),
            reading: RefCell::default(),
            loaded: RefCell::default(),
            version: Cell::new(0),
            is_open: Cell::new(false),
            opening_turn: MemoryBudget::new("turn", 1),
            writing_turn: MemoryBudget::new("turn", 1),
        }
    }
}

/// The shard that scans. The scan's records have an empty name, so they are loaded there.
pub(super) fn shard_of(shard: &Shard) -> ShardId {
    owner_of(shard, "")
}

/// The scanner of this shard. On all shards but one it is never opened.
pub(crate) fn current(shard: &Shard) -> Rc<Scanner> {
    Rc::clone(&router(shard).scanner.borrow())
}

/// Forgets the members, and leaves what is stored of them.
pub(crate) fn unload(shard: &Shard) {
    let scanner = router(shard).scanner.take();
    scanner.is_open.set(false);
    scanner.core.take();
    scanner.stop();
    membership::unload(shard);
}

/// Starts the scan for the stored members, whether or not a client returns.
pub(super) async fn open_loaded(shard: &Rc<Shard>) {
    let open = |there: Rc<Shard>| async move { current(&there).open(&there).await };
    // After a failure, the next request opens it.
    let _is_open: bool = shard.call_async(shard_of(shard), open).await;
}

/// Waits until the members know each partition that has a committed message for them. False if
/// that takes too long.
pub(crate) async fn has_found_all(shard: &Rc<Shard>) -> bool {
    let wait = |there: Rc<Shard>| async move { current(&there).wait_for_present(&there).await };
    shard.call_async(shard_of(shard), wait).await
}

/// Removes the members whose sessions have ended, and stores the positions.
pub(crate) async fn save(shard: Rc<Shard>) {
    let scanner = current(&shard);
    if scanner.is_open.get() && scanner.refresh_unheld(&shard).await {
        // After a failure, the records are only scanned again.
        let _is_stored: bool = scanner.store(&shard, None).await;
    }
}

/// A topic was created, or has more partitions.
pub(crate) fn handle_topic_created(shard: &Rc<Shard>, topic: &Arc<Topic>) {
    let scanner = current(shard);
    if let Some(registration) = scanner.registration() {
        let filters = registration.filters();
        for (place, _) in messages::places(shard, topic, filters.iter().map(|it| &**it)) {
            registration.attach(shard, place, Progress::at(0));
        }
        scanner
            .version
            .update(|old| old.max(topic.partitions_made_at));
    }
}

/// Scans the topics that new rules fill for members, from the change on.
pub(crate) fn handle_rules_changed(shard: &Rc<Shard>, previous: &History, topics: &[Arc<Topic>]) {
    let scanner = current(shard);
    if let Some(registration) = scanner.registration() {
        let filters = registration.filters();
        let filters = Vec::from_iter(filters.iter().map(|it| &**it));
        for topic in topics {
            for (place, start) in order::gained(shard, (previous, topic), (&filters, u64::MAX)) {
                registration.attach(shard, place, Progress::at(start));
            }
        }
        let version = rules::history(shard).version();
        scanner.version.update(|old| old.max(version));
    }
    if scanner.is_open.get() {
        task::spawn(scanner.announce_passed_cuts(Rc::clone(shard)));
    }
}

impl Scanner {
    fn registration(&self) -> Option<Rc<Registration>> {
        self.registration.borrow().clone()
    }

    fn is_current(self: &Rc<Self>, shard: &Shard) -> bool {
        Rc::ptr_eq(self, &current(shard))
    }

    fn stop(&self) {
        if let Some(registration) = self.registration.take() {
            registration.end();
        }
    }

    /// Changes the members, and gives the router their filters.
    pub(super) fn update<T>(
        self: &Rc<Self>,
        shard: &Rc<Shard>,
        change: impl FnOnce(&mut Discovery) -> T,
    ) -> T {
        let result = change(&mut self.core.borrow_mut());
        let changes = self.core.borrow_mut().take_filter_changes();
        if self.core.borrow().is_empty() {
            self.stop();
        } else if !changes.is_empty() {
            let registration = self.registration().unwrap_or_else(|| {
                let subscriber: Rc<dyn Subscriber> = Rc::<Self>::clone(self);
                self.version.set(shard.catalog().version());
                membership::announce_use(shard);
                Rc::new(Registration::new(shard, Some(subscriber)))
            });
            for change in changes {
                match change {
                    FilterChange::Added(filter) => registration.subscribe(&filter),
                    FilterChange::Removed(filter) => registration.unsubscribe(&filter),
                }
            }
            self.registration.replace(Some(registration));
        }
        result
    }

    /// Continues the scan at the stored positions. False if the sessions are not loaded.
    async fn open(self: &Rc<Self>, shard: &Rc<Shard>) -> bool {
        if self.is_open.get() {
            return true;
        }
        sessions::wait_until_loaded(shard).await;
        let _turn = self.opening_turn.reserve(1).await;
        if !self.is_open.get() && self.refresh_unheld(shard).await {
            if let Some(registration) = self.registration() {
                let (positions, since) = self.core.borrow().stored_positions();
                for Cursor { name, offset } in positions {
                    if let Some(place) = membership::locate(shard, name) {
                        registration.attach(shard, place, Progress::at(offset));
                    }
                }
                for opening in openings(shard, &registration, &registration.filters(), since) {
                    if let Some(start) = opening.start {
                        registration.attach(shard, opening.place, Progress::at(start));
                    }
                }
                self.loaded.borrow_mut().extend(registration.partitions());
            }
            self.is_open.set(true);
            task::spawn(Rc::clone(self).announce_passed_cuts(Rc::clone(shard)));
        }
        self.is_open.get()
    }

    /// Gives each member without a holder the filters of its session, or removes it if that has
    /// ended. False if the sessions are not loaded.
    async fn refresh_unheld(self: &Rc<Self>, shard: &Rc<Shard>) -> bool {
        let names = self.core.borrow().unheld();
        let Some(all) = membership::stored_filters(shard, names).await else {
            return false;
        };
        let is_loaded = sessions::is_loaded(shard) || !sessions::exist(shard);
        if !is_loaded || !self.is_current(shard) {
            return false;
        }
        self.update(shard, |core| {
            for (name, filters) in all {
                if filters.is_empty() && core.holder(&name).is_none() {
                    core.remove(&name);
                } else if !self.is_open.get() {
                    filters.iter().for_each(|it| core.subscribe(&name, it));
                }
            }
        });
        true
    }

    /// Tells all shards when every message from before the last change of rules has been found.
    async fn announce_passed_cuts(self: Rc<Self>, shard: Rc<Shard>) {
        let (history, mut order) = (rules::history(&shard), Order::default());
        while self.is_open.get() && rules::history(&shard).version() == history.version() {
            if order.is_current(&history, |name| self.registration()?.cursor(name)) {
                return membership::announce_passed_cuts(&shard, history.version());
            }
            task::sleep(MQTT_LEADER_POLL_INTERVAL).await;
        }
    }

    /// Serves a subscriber's request. `None` if a partition has no leader or a write has failed.
    pub(super) async fn join(
        self: &Rc<Self>,
        shard: &Rc<Shard>,
        request: &Request,
        claim: Claim,
    ) -> Option<Joined> {
        self.open(shard).await.then_some(())?;
        let (name, holder) = (&request.name, claim.holder);
        let claimed = self.update(shard, |core| {
            if claim.is_fresh {
                core.remove(name);
            }
            core.claim(name, holder, claim.must_join)
        });
        let Some(was_admitted) = claimed else {
            let is_stored = self.store_member(shard, name).await;
            return is_stored.unwrap_or(true).then_some(Joined::No);
        };
        let mut filters = request.filters.clone();
        if was_admitted && request.is_resuming {
            filters.retain(|it| !self.core.borrow().is_subscribed(name, it));
        }
        let mut is_changed = self.core.borrow().is_persistent(name) != request.is_persistent;
        is_changed |= !was_admitted || !filters.is_empty();
        if is_changed {
            let since = if was_admitted {
                u64::MAX
            } else {
                request.since
            };
            let mut passed = self
                .add_filters(shard, (request, holder), &filters, since)
                .await?;
            if !was_admitted {
                // Its own record may lack these cursors, and its version stops standing for them.
                passed.extend_from_slice(&request.cursors);
            }
            let mut core = self.core.borrow_mut();
            core.admit(name, &passed, request.is_persistent);
        }
        let (mut released, registration) = (Vec::new(), self.registration()?);
        for &cursor in request.cursors.iter().filter(|_| request.may_release) {
            // A read examines its messages before it moves the position past them.
            if let Some(position) = registration.cursor(cursor.name)
                && !self.reading.borrow().contains(&cursor.name)
                && self.core.borrow_mut().take_over(name, cursor, position)
            {
                released.push(cursor.name);
            }
        }
        let (own, found) = (request.cursors_by_name(), self.core.borrow().found(name));
        for first in found.into_iter().filter(|it| !own.contains_key(&it.name)) {
            let live_from = match request.is_resuming {
                true => registration.head(first.name),
                false => Some(first.offset),
            };
            Found::send(shard, first, live_from, [holder]);
        }
        if is_changed || !released.is_empty() {
            match self.store_member(shard, name).await {
                Some(true) => {}
                Some(false) => return None,
                // Its session keeps these cursors, as after a crash at this point.
                None => released.clear(),
            }
        }
        Some(Joined::Yes { released })
    }

    /// Whether the changes of a member are stored; `None` if they wait for a stalled disk.
    async fn store_member(self: &Rc<Self>, shard: &Rc<Shard>, name: &Arc<str>) -> Option<bool> {
        let scanner = Rc::clone(self);
        let own_shard = Rc::clone(shard);
        let name = Arc::clone(name);
        let stored = async move { scanner.store(&own_shard, Some(&name)).await };
        daemon_mqtt_storage::base::stall::defer(shard, 0, Box::pin(stored)).await
    }

    /// Scans for further filters. Returns the offsets that the subscriber is owed, as one that had
    /// all its cursors at the catalog's version `since`, and that the scan has already passed.
    async fn add_filters(
        self: &Rc<Self>,
        shard: &Rc<Shard>,
        (request, holder): (&Request, Holder),
        filters: &[Arc<str>],
        since: u64,
    ) -> Option<Vec<Cursor>> {
        if since == u64::MAX && !filters.is_empty() {
            self.wait_for_present(shard).await;
        }
        let is_held = || (self.core.borrow().holder(&request.name) == Some(holder)).then_some(());
        is_held()?;
        self.update(shard, |core| {
            filters
                .iter()
                .for_each(|it| core.subscribe(&request.name, it));
        });
        let (registration, own) = (self.registration()?, request.cursors_by_name());
        let (mut owed, mut unread, history) = (Vec::new(), Vec::new(), rules::history(shard));
        for opening in openings(shard, &registration, filters, since) {
            let name = name_of(opening.place);
            if let Some(offset) = opening.start.filter(|_| !own.contains_key(&name)) {
                // The subscriber reads older rules' records itself, which keeps their order.
                let start = offset.max(history.last_cut(name));
                registration.attach(shard, opening.place, Progress::at(start));
                owed.push(Cursor { name, offset });
            } else if !opening.is_retired && registration.cursor(name).is_none() {
                unread.push(opening.place);
            }
        }
        for place in unread {
            let (_turn, name) = (self.opening_turn.reserve(1).await, name_of(place));
            if registration.cursor(name).is_some() {
                continue;
            }
            match high_watermark(shard, place).await {
                Ok(end) => registration.attach(shard, place, Progress::at(end)),
                // The partition may get a leader again, and must not be missed then.
                Err(Unreadable) if shard.is_clustered() && !own.contains_key(&name) => return None,
                Err(Unreadable) => {}
            }
        }
        confirm_filters(shard, registration.partitions().into_iter()).await;
        is_held()?;
        owed.retain(|owed| registration.matched_end(owed.name) > Some(owed.offset));
        Some(owed)
    }

    /// Waits until the scan has passed what is committed now, so that a new filter gets none of it.
    /// False if that takes too long.
    async fn wait_for_present(&self, shard: &Rc<Shard>) -> bool {
        let Some(registration) = self.registration() else {
            return true;
        };
        let ends = stable_ends(shard, registration.partitions()).await;
        let passed = async {
            for (name, end) in ends {
                while registration.cursor(name).is_some_and(|next| next < end) {
                    task::sleep(MQTT_EMPTY_READ_PAUSE).await;
                }
            }
        };
        task::timeout(MQTT_LEADER_WAIT, passed).await.is_ok()
    }

    /// Stores all changes, unless those of the named member are stored. False if that fails.
    async fn store(self: &Rc<Self>, shard: &Rc<Shard>, member: Option<&Arc<str>>) -> bool {
        let is_due = || member.is_none_or(|name| self.core.borrow().is_unstored(name));
        if !is_due() {
            return true;
        }
        let _turn = self.writing_turn.reserve(1).await;
        if !is_due() {
            return self.is_current(shard);
        }
        let registration = self.registration();
        let positions = registration.map_or_else(Vec::new, |it| it.cursors());
        let version = self.version.get();
        let (members, positions) = self.core.borrow_mut().records(&positions, version);
        let batches = members.chunks(DISCOVERY_RECORDS_PER_BATCH);
        let mut is_stored = role::is_loaded(shard);
        for batch in batches
            .chain([positions.as_slice()])
            .filter(|it| !it.is_empty())
        {
            is_stored =
                is_stored && self.is_current(shard) && sessions::write(shard, batch).await.is_ok();
        }
        let written = is_stored.then_some(positions.as_slice());
        self.core.borrow_mut().handle_written(written);
        is_stored
    }

    /// Tells the members for which a message is the first in its partition.
    fn examine(&self, shard: &Rc<Shard>, message: Cursor, topic: &str) {
        let mut holders = Vec::new();
        self.core
            .borrow_mut()
            .handle_message(message, topic, &mut holders);
        if !holders.is_empty() {
            // What a partition held at the load was published before anybody could connect.
            let first_head = self
                .registration()
                .and_then(|it| it.first_head(message.name));
            let live_from = match self.loaded.borrow().contains(&message.name) {
                true => first_head,
                false => Some(message.offset),
            };
            Found::send(shard, message, live_from, holders);
        }
    }

    /// Examines pending records until there are none, or the partition is deleted.
    async fn read_pending(&self, shard: &Rc<Shard>, name: PartitionName) {
        let mut pause = DownloadPause::default();
        while let Some(registration) = self.registration()
            && let Some(pending) = registration.pending(name)
            && let Some(place) = membership::locate(shard, name)
        {
            let examine = |offset, stored: &StoredMessage| {
                // The scan may have been started anew during the read.
                if registration.pending(name).is_some() {
                    self.examine(shard, Cursor { name, offset }, &stored.message.topic);
                }
                false
            };
            match read_pending(shard, place, (&registration, &pending), examine).await {
                Ok(Some(read)) => {
                    pause = DownloadPause::default();
                    registration.consume(shard, name, read.end);
                }
                Ok(None) => pause.wait().await,
                Err(Unreadable) if wait_until_retry(shard, place).await => {}
                Err(Unreadable) => return,
            }
        }
    }
}

/// The partitions that filters reach. For new subscriptions, topics that are read are left out.
fn openings(
    shard: &Shard,
    registration: &Registration,
    filters: &[Arc<str>],
    since: u64,
) -> Vec<order::Opening> {
    let filters = Vec::from_iter(filters.iter().map(|it| &**it));
    let mut read_counts = BTreeMap::new();
    for name in registration.partitions() {
        *read_counts.entry(name.topic_id).or_insert(0) += 1;
    }
    let mut all = Vec::new();
    for topic in shard.catalog().topics() {
        if since < u64::MAX || read_counts.get(&topic.topic_id) != Some(&topic.partitions.len()) {
            all.extend(order::openings(shard, topic, (&filters, since), |_| None));
        }
    }
    all
}

impl Subscriber for Scanner {
    fn receives(&self, _shard: &Shard, _topic: &str) -> bool {
        false
    }

    fn handle_matched(
        self: Rc<Self>,
        shard: &Rc<Shard>,
        name: PartitionName,
        read: Option<&Messages>,
    ) -> usize {
        let is_idle = !self.reading.borrow().contains(&name);
        let Some(registration) = self.registration().filter(|_| is_idle) else {
            return 0;
        };
        let mut count = 0;
        if let Some(pending) = registration.pending(name)
            && let Some(read) = read.filter(|read| read.holds(pending.offsets.start))
        {
            let end = pending.offsets.end.min(read.end);
            for &(offset, ref message) in read.range(pending.offsets.start..end) {
                self.examine(
                    shard,
                    Cursor { name, offset },
                    &message.stored.message.topic,
                );
                count += 1;
            }
            registration.consume(shard, name, end);
        } else {
            // A full list of matches may have paused the scan.
            registration.consume(shard, name, 0);
        }
        if registration.pending(name).is_some() {
            self.reading.borrow_mut().insert(name);
            let shard = Rc::clone(shard);
            task::spawn(async move {
                self.read_pending(&shard, name).await;
                self.reading.borrow_mut().remove(&name);
            });
        }
        count
    }

    fn handle_found(self: Rc<Self>, _shard: &Rc<Shard>, _found: Found) {}

    fn persistent_name(&self) -> Option<Arc<str>> {
        let has_persistent = self.core.borrow().has_persistent();
        has_persistent.then(|| ANY_SESSION.into())
    }

    fn connected_name(&self) -> Option<Arc<str>> {
        None
    }

    fn handle_deleted(&self, name: PartitionName) {
        self.core.borrow_mut().handle_deleted(name);
    }

    fn handle_checkpoint(self: Rc<Self>, _shard: &Rc<Shard>) {}
}
