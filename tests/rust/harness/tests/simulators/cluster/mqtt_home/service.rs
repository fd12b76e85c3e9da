//! A process with one shard as the host of `mqtt::ordering`.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use cluster::forward::Sequence;
use cluster::{OnCorruption, Outcome, StateError, StateLog, StateRecord};
use kafka_lite::error_code::ErrorCode;
use mqtt::ordering::home::{self, Role, Shards, Tenure};
use mqtt::ordering::wills::{self, WillHost, WillPublication};
use mqtt::ordering::{Appended, Host, Publication, Searched, Turns};
use mqtt::session::{Intent, SessionKey};
use mqtt::store::{Attempt, Change, SessionStore, WillTask, Wills};
use mqtt::will::LastWill;
use mqtt_mapping::partition::PartitionName;
use storage_segments::disk::Clock;
use storage_segments::notify::{Changes, unless};
use test_sim::executor::Executor;

use super::connection::Connection;
use super::forwarding::{self, Forwarding, Record};
use super::history::{History, Value};
use super::{Mqtt, SESSIONS, Slot, TOPICS};
use crate::cluster::calls::call;
use crate::cluster::node::{Hosted, Process};
use crate::cluster::scenario::ms;
use crate::cluster::state_log::follow_leaderships;
use crate::cluster::world::World;

const WILL_GRACE_MS: u64 = 500;

pub(super) struct Service {
    pub(super) world: Rc<World>,
    pub(super) node: usize,
    pub(super) executor: Executor,
    pub(super) forwarding: Forwarding,
    /// The connection that holds each client's identifier.
    pub(super) holders: RefCell<BTreeMap<usize, Weak<Connection>>>,
    /// The QoS 1 messages without an outcome, for each connection of this term.
    pub(super) appends: RefCell<BTreeMap<u64, Rc<Cell<usize>>>>,
    /// The holders or the wills have changed.
    pub(super) changed: Changes,
    role: Cell<Role>,
    log: RefCell<Option<Rc<StateLog>>>,
    is_loaded: Cell<bool>,
    sessions: RefCell<SessionStore>,
    wills: RefCell<Wills>,
    attempts: Cell<usize>,
}

/// Starts the MQTT service of a process, if this run has one.
pub(crate) fn start(world: &Rc<World>, process: &Process) {
    let Some(mqtt) = &world.mqtt else {
        return;
    };
    let service = Rc::new(Service {
        world: world.clone(),
        node: process.node,
        executor: process.executor.clone(),
        forwarding: Forwarding::default(),
        holders: RefCell::default(),
        appends: RefCell::default(),
        changed: Changes::default(),
        role: Cell::default(),
        log: RefCell::default(),
        is_loaded: Cell::new(false),
        sessions: RefCell::default(),
        wills: RefCell::default(),
        attempts: Cell::new(0),
    });
    mqtt.services[process.node].replace(Rc::downgrade(&service));
    for partition in TOPICS {
        process
            .executor
            .spawn(forwarding::run(service.clone(), partition));
    }
    process.executor.spawn(service.clone().publish_wills());
    process.executor.spawn(async move {
        let (world, turns) = (&service.world, Turns::default());
        let following = follow_leaderships(world, (service.node, SESSIONS), |log| {
            let (shard, turn) = (OnlyShard(service.clone()), turns.take());
            let Some(log) = log else {
                world.report("resignations", service.node);
                service.log.take();
                return service.executor.spawn(home::resign(shard, turn));
            };
            service.executor.spawn(async move {
                home::take_over(&shard, &SessionsLeader(&shard.0, log), turn).await;
            });
        });
        following.await;
    });
}

impl Service {
    pub(super) fn is_reachable(&self) -> bool {
        self.role().admits_clients() && !self.executor.is_stopped()
    }

    /// A node that takes itself for the leader, perhaps wrongly.
    pub(super) fn find_leader(&self, partition: usize) -> Option<usize> {
        let leaders = self.world.leaders_of(partition);
        (!leaders.is_empty()).then(|| self.world.choose(&leaders).node)
    }

    /// Commits a fence, if there is one, and returns the high watermark.
    async fn ask_leader(&self, name: PartitionName, fence: Option<u64>) -> Option<i64> {
        let (partition, world) = (usize::try_from(name.partition).unwrap(), self.world.clone());
        let leader = self.find_leader(partition)?;
        let answer = call(&self.world, (self.node, leader), async move |_| {
            let hosted: Rc<Hosted> = world.nodes[leader].hosted(partition)?;
            if let Some(fence) = fence {
                let index = hosted.replica.raise_fence(fence).ok()?;
                (hosted.outcome(index).await == Outcome::Committed).then_some(())?;
            }
            hosted
                .replica
                .leadership()
                .map(|_| hosted.replica.high_watermark())
        });
        answer.await.flatten()
    }

    async fn publish_wills(self: Rc<Self>) {
        loop {
            let task = self.wills.borrow_mut().poll_task(self.now_ms());
            match task {
                Some(WillTask::Write(change)) => drop(self.commit(change)),
                Some(WillTask::Publish {
                    client_id,
                    will,
                    unsettled,
                }) => {
                    self.attempts.update(|count| count + 1);
                    self.executor
                        .spawn(self.clone().attempt(client_id, will, unsettled));
                }
                None => {
                    let due_ms = self.wills.borrow().poll_timeout();
                    let pause = ms(due_ms.map_or(60_000, |due_ms| due_ms - self.now_ms()));
                    unless(
                        self.changed.after(self.changed.seen()),
                        self.executor.sleep(pause),
                    )
                    .await;
                }
            }
        }
    }

    async fn attempt(
        self: Rc<Self>,
        client_id: Arc<str>,
        will: Arc<LastWill>,
        unsettled: Option<Intent>,
    ) {
        let (connection, term) = (
            will.message.topic.parse().unwrap(),
            self.role().term().unwrap_or(0),
        );
        let partition = TOPICS[(client_id.parse::<usize>().unwrap() + 1) % 2];
        let will = DueWill {
            service: &self,
            record: Record::new(
                &self,
                partition,
                Value::Will { connection, term },
                Sequence::default(),
            ),
            connection,
            term,
        };
        let route = async || {
            // As for a topic that has to be created.
            if self.world.happens(15) {
                self.executor.sleep(self.world.between_ms(0, 2000)).await;
            }
            Ok(will)
        };
        let attempt = wills::attempt(&*self, &*self, unsettled, route).await;
        self.attempts.update(|count| count - 1);
        self.update_wills(|table| table.handle_attempt(&client_id, attempt, self.now_ms()));
    }

    fn is_drained(&self) -> bool {
        self.holders.borrow().is_empty() && self.attempts.get() == 0
    }
}

impl Host for Service {
    type Found = ();

    fn role(&self) -> Role {
        self.role.get()
    }

    fn new_delivery(&self) -> [u8; 16] {
        u128::from(Mqtt::of(&self.world).new_id()).to_be_bytes()
    }

    fn has_partition(&self, _: PartitionName) -> bool {
        true
    }

    async fn end_offset(&self, name: PartitionName) -> Option<i64> {
        self.ask_leader(name, None).await
    }

    async fn fence(&self, name: PartitionName, term: u32) -> Option<i64> {
        self.ask_leader(name, Some(self.forwarding.fence(term)))
            .await
    }

    /// `audit` checks that replicas hold the model's records.
    async fn search(&self, intent: &Intent) -> Result<Searched<()>, ErrorCode> {
        let end = self
            .ask_leader(intent.name, None)
            .await
            .ok_or(ErrorCode::LeaderNotAvailable)?;
        let model = self.world.models[usize::try_from(intent.name.partition).unwrap()].borrow();
        let mut records = (intent.offset..end).map(|offset| model.record_at(offset).unwrap());
        if records.any(|one| one.batch.records[0].0.as_deref() == Some(&intent.delivery[..])) {
            self.world.count("messages found by a search");
            return Ok(Searched::Found(()));
        }
        self.world.count("messages missed by a search");
        Ok(Searched::NotBelow(end))
    }

    async fn restore_retained(&self, (): ()) -> Result<(), ErrorCode> {
        Ok(())
    }

    async fn confirm(&self) -> bool {
        let log = self.log.borrow().clone();
        match log.filter(|log| Some(log.term()) == self.role().term()) {
            Some(log) => log.confirm().await.is_ok(),
            None => false,
        }
    }

    fn sessions(&self) -> &RefCell<SessionStore> {
        &self.sessions
    }

    fn commit(&self, change: Change) -> impl Future<Output = Result<(), ErrorCode>> {
        let (log, slot) = (self.log.borrow().clone(), Slot::new());
        let (records, result) = (change.records, slot.clone());
        match log.filter(|log| Some(log.term()) == self.role().term() && !records.is_empty()) {
            Some(log) => {
                let keys = Vec::from_iter(records.iter().map(|(key, _)| key.encode()));
                let pairs = keys.iter().zip(&records);
                let records =
                    pairs.map(|(key, (_, value))| StateRecord::new(key, value.as_deref()));
                log.append(records, move |committed| slot.put(committed.is_ok()));
            }
            None => slot.put(false),
        }
        async move {
            let is_done = result.take().await || (records.is_empty() && self.confirm().await);
            is_done.then_some(()).ok_or(ErrorCode::NotLeaderOrFollower)
        }
    }

    fn commit_in_background(&self, change: Change) {
        drop(Host::commit(self, change));
    }
}

impl WillHost for Service {
    fn now_ms(&self) -> u64 {
        u64::try_from(self.executor.now().as_millis()).unwrap()
    }

    fn update_wills<T>(&self, change: impl FnOnce(&mut Wills) -> T) -> T {
        self.changed.notify();
        change(&mut self.wills.borrow_mut())
    }

    async fn until_wills(&self, condition: impl Fn(&Wills) -> bool) {
        self.changed.until(|| condition(&self.wills.borrow())).await;
    }

    /// The simulated clients keep their identifiers.
    async fn cancel_renamed(&self, _: Arc<LastWill>, _: u64) {}

    async fn search_permit(&self) -> impl Sized {}
}

struct DueWill<'a> {
    service: &'a Service,
    record: Record,
    connection: u64,
    term: u32,
}

impl WillPublication for DueWill<'_> {
    async fn admit(&mut self) {}
}

impl Publication for DueWill<'_> {
    type Refusal = Attempt;

    fn partition(&self) -> PartitionName {
        self.record.partition()
    }

    fn append(&mut self, delivery: [u8; 16]) {
        let connection = self.connection;
        History::of(&self.service.world).check_will(self.term, delivery);
        match self.service.appends.borrow().get(&connection) {
            Some(count) => assert!(count.get() == 0, "[early will] {connection} still appends"),
            None => self.service.world.count("wills of an earlier home"),
        }
        self.record.append(delivery);
    }

    async fn appended(&mut self) -> Appended<Attempt> {
        match self.record.appended().await {
            Appended::At(offset) => Appended::At(offset),
            Appended::Refused(_) => Appended::Refused(Attempt::Finished),
            Appended::Unknown => Appended::Unknown,
        }
    }

    async fn retain(&mut self, offset: i64) -> bool {
        self.record.retain(offset).await
    }
}

struct OnlyShard(Rc<Service>);

impl Shards for OnlyShard {
    fn count(&self) -> u16 {
        1
    }

    fn set_role(&self, _: u16, role: Role) -> impl Future<Output = ()> {
        let (service, node) = (&self.0, self.0.node);
        service.role.set(role);
        if let Role::Serving(term) = role {
            assert!(
                service.is_loaded.get(),
                "[early client] n{node} has not loaded term {term}"
            );
            service.world.report("homes", (node, term));
            let id = Mqtt::of(&service.world).new_id();
            History::of(&service.world).homes.insert(term, id);
            service.update_wills(|table| table.begin_grace(service.now_ms(), Some(WILL_GRACE_MS)));
        } else if role == Role::Away {
            service.update_wills(|table| *table = Wills::default());
            let holders = service.holders.borrow();
            holders
                .values()
                .filter_map(Weak::upgrade)
                .for_each(|one| one.give_up());
        }
        std::future::ready(())
    }

    async fn drained(&self, _: u16) {
        self.0.changed.until(|| self.0.is_drained()).await;
    }

    async fn unload(&self, _: u16) {
        assert!(
            self.0.is_drained(),
            "[early unload] n{} has clients",
            self.0.node
        );
        self.0.is_loaded.set(false);
        self.0.sessions.take();
        self.0.appends.take();
        self.0.update_wills(Wills::unload);
    }
}

struct SessionsLeader<'a>(&'a Service, Rc<StateLog>);

impl Tenure for SessionsLeader<'_> {
    fn term(&self) -> u32 {
        self.1.term()
    }

    fn lasts(&self) -> bool {
        self.1.check() != Err(StateError::NotLeader)
    }

    async fn catch_up(&self) -> Result<(), String> {
        let world = &self.0.world;
        self.0.executor.sleep(world.spread_ms(200)).await;
        world
            .happens(90)
            .then_some(())
            .ok_or_else(|| "no controller".to_owned())
    }

    async fn load(&self) -> Result<(), String> {
        let Self(service, log) = self;
        service.log.replace(Some(log.clone()));
        let loaded = log.load(OnCorruption::Fail, |record| {
            let key = SessionKey::decode(record.key.unwrap()).unwrap();
            if let SessionKey::Will(client_id) = &key {
                service
                    .wills
                    .borrow_mut()
                    .load(client_id, record.value)
                    .unwrap();
            }
            service
                .sessions
                .borrow_mut()
                .load(&key, record.value)
                .unwrap();
            Ok(())
        });
        loaded.await.map_err(|error| error.to_string())?;
        service.sessions.borrow_mut().finish_loading(0);
        service.is_loaded.set(true);
        Ok(())
    }

    async fn pause(&self, _cause: String) {
        self.0.executor.sleep(ms(100)).await;
    }
}
