//! The controller of one process: the real [`CatalogLog`], with what the daemon does around it.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster::control::{finish_removals, plan_roles};
use cluster::controller::{AppendFailure, CatalogLog, ControllerNode, Request, Response};
use cluster::{Leadership, Members, Outcome, Refusal};
use kafka_lite::catalog::{Applied, Catalog, CatalogSnapshot, Command};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::topic_config::ConfigMap;
use replication::NodeId;
use storage_segments::disk::Clock;
use storage_segments::notify::Changes;

use super::{CONTROLLER, FOUNDER, id, moves, replicas, second_role};
use crate::cluster::append::Batch;
use crate::cluster::calls::call;
use crate::cluster::node::{Hosted, Process, SimHost};
use crate::cluster::scenario::ms;
use crate::cluster::world::World;

pub(super) struct Controller {
    pub(super) world: Rc<World>,
    pub(super) process: Rc<Process>,
    hosted: Rc<Hosted>,
    log: CatalogLog<SimHost>,
    /// The catalog that the replicas of this process have.
    view: RefCell<Arc<CatalogSnapshot>>,
    /// A node makes one change at a time.
    is_changing: Cell<bool>,
    change_ended: Changes,
}

/// Opens the controller's log of a new process, replays it, and follows it.
pub(crate) fn start(world: &Rc<World>, process: &Rc<Process>) {
    process.open(world, CONTROLLER, Members::default());
    let hosted = world.nodes[process.node].hosted(CONTROLLER).unwrap();
    let controller = Rc::new(Controller {
        world: world.clone(),
        process: process.clone(),
        log: CatalogLog::new(hosted.replica.clone(), process.executor.clone()),
        hosted,
        view: RefCell::new(Catalog::new().snapshot()),
        is_changing: Cell::new(false),
        change_ended: Changes::default(),
    });
    process.executor.spawn(controller.run());
}

impl Controller {
    /// The controller of a node, once it has replayed its log.
    pub(super) fn of(world: &World, node: usize) -> Option<Rc<Self>> {
        let controller = moves(world).machines[node].controller.borrow().upgrade();
        controller.filter(|one| !one.process.executor.is_stopped())
    }

    pub(super) fn view(&self) -> Arc<CatalogSnapshot> {
        self.view.borrow().clone()
    }

    async fn run(self: Rc<Self>) {
        let (world, node, replica) = (&self.world, self.process.node, &self.hosted.replica);
        let machine = &moves(world).machines[node];
        let is_ready = || replica.leadership().is_some() || replica.failure().is_some();
        replica.until(|| replica.has_peers() || is_ready()).await;
        if replica.awaits_repair() {
            world.count("replays that wait for a repair");
        }
        let failure = match self.log.replay(machine.committed_end.get(), |_| {}).await {
            Ok(()) => {
                moves(world)
                    .history
                    .check_applied(node, self.log.catalog().view());
                if self.log.applied() > 0 {
                    world.report("replayed catalogs", (node, self.log.applied()));
                }
                self.act().await;
                machine.controller.replace(Rc::downgrade(&self));
                let executor = &self.process.executor;
                executor.spawn(replicas::watch_moves(self.clone()));
                executor.spawn(self.clone().maintain());
                executor.spawn(self.clone().change_entries());
                self.log.follow(&*self).await
            }
            Err(failure) => failure,
        };
        let is_explained = world.corruption.was_hit(CONTROLLER, node)
            || world.nodes[node].disk().counts().failures > 0;
        assert!(is_explained, "[catalog read] n{node}: {failure}");
        world.report("unreadable controller logs", (node, failure));
        self.process.executor.stop();
    }

    async fn act(&self) {
        let view = self.log.catalog().snapshot();
        self.log.set_members(id(FOUNDER));
        self.view.replace(view.clone());
        if view.version() > 0 {
            replicas::apply(&self.world, &self.process, &view).await;
        }
    }

    /// Makes a change as `daemon_node::controller::change` does, and checks the response to the
    /// requester.
    pub(super) async fn change<T>(
        &self,
        is_wanted: impl Fn() -> bool,
        plan: impl Fn(&Catalog) -> (Vec<Command>, T),
    ) -> Option<T> {
        let (world, history) = (&self.world, &moves(&self.world).history);
        let submitted_at = self.process.executor.now();
        self.change_ended.until(|| !self.is_changing.get()).await;
        self.is_changing.set(true);
        let (confirmed, last) = (history.confirmed(), RefCell::new(None));
        let checked_plan = |catalog: &Catalog| {
            let (node, version) = (self.process.node, catalog.view().version());
            assert!(
                version >= confirmed,
                "[catalog stale] n{node} plans on version {version}; {confirmed} was confirmed"
            );
            let (commands, value) = is_wanted().then(|| plan(catalog)).unzip();
            let commands = commands.unwrap_or_default();
            let planned = history.handle_planned(version, commands.clone());
            if let Some((earlier, _)) = last.replace(Some((planned, value))) {
                world.count("repeated plans");
                history.handle_withdrawn(&earlier);
            }
            commands
        };
        let result = self
            .log
            .commit(self, submitted_at, checked_plan, &is_wanted)
            .await;
        self.is_changing.set(false);
        self.change_ended.notify();
        let (planned, value) = last.take()?;
        match result {
            Ok(_) => history.handle_confirmed(&planned, self.log.applied()),
            Err(ErrorCode::RequestTimedOut) => world.count("changes of unknown outcome"),
            Err(_) => history.handle_withdrawn(&planned),
        }
        result.ok().and(value)
    }

    /// The changes that follow from the state of the cluster.
    async fn maintain(self: Rc<Self>) {
        let (world, own) = (&self.world, id(self.process.node));
        let role = second_role(world);
        loop {
            world.sleep(world.between_ms(100, 500)).await;
            let voters = self.log.committed_voters();
            let leads = self.hosted.replica.leadership().is_some();
            let plan = |catalog: &Catalog| {
                let removals = voters.as_ref().map(|one| finish_removals(catalog, one));
                let removals = removals.filter(|commands| !commands.is_empty());
                let roles = || plan_roles(catalog, &ConfigMap::new(), own, leads, role).commands;
                (removals.unwrap_or_else(roles), ())
            };
            let is_due = !plan(&self.log.catalog()).0.is_empty();
            if is_due {
                self.change(|| true, plan).await;
            }
        }
    }

    /// Reads and changes the catalog, in competition with the other nodes.
    async fn change_entries(self: Rc<Self>) {
        let (world, interval_ms) = (&self.world, moves(&self.world).change_interval_ms);
        while !world.is_healing.get() {
            world.sleep(world.between_ms(0, interval_ms)).await;
            let is_read = world.happens(40);
            let plan = |catalog: &Catalog| {
                let value = format!("{} after {}", self.process.id, catalog.view().version());
                let command = Command::SetEntry {
                    space: "sim".to_owned(),
                    key: "last writer".to_owned(),
                    value: Some(value.into_bytes()),
                };
                let is_written = !is_read && catalog.view().version() > 0;
                (Vec::from_iter(is_written.then_some(command)), ())
            };
            self.change(|| !world.is_healing.get(), plan).await;
            // Only closed segments get corrupt. A faulty disk may refuse this.
            if crate::cluster::corruption::is_enabled() && world.happens(30) {
                let _rolled = self.hosted.replica.log().roll().await;
            }
        }
    }
}

impl ControllerNode for Controller {
    fn wall_clock_ms(&self) -> i64 {
        1_000
    }

    async fn call(&self, node: NodeId, request: Request, batch: Bytes, _: Duration) -> Response {
        let (world, to) = (self.world.clone(), node.0 as usize);
        if Self::of(&world, to).is_none() {
            self.world.sleep(ms(1)).await;
            return Response::Retry;
        }
        let handler = async move |_: Rc<Process>| match Self::of(&world, to) {
            Some(there) => there.log.handle(&*there, request, batch).await,
            None => Response::Retry,
        };
        let called = call(&self.world, (self.process.node, to), handler);
        called.await.unwrap_or(Response::Unknown)
    }

    async fn append(&self, leadership: Leadership, batch: Bytes) -> Result<(), AppendFailure> {
        let (batch, term) = (Batch::decode(batch), Some(leadership.term));
        match self.hosted.commit(&self.world, batch, term).await {
            Ok((_, Outcome::Committed)) => Ok(()),
            Ok((_, Outcome::Unknown(_) | Outcome::TooFewCopies)) => Err(AppendFailure::Unknown),
            Err(Refusal::NotLeader) => Err(AppendFailure::Refused(ErrorCode::NotLeaderOrFollower)),
            Err(_) => Err(AppendFailure::Refused(ErrorCode::KafkaStorageError)),
        }
    }

    async fn store_committed(&self, end_offset: i64) {
        self.world.sleep(self.world.spread_ms(20)).await;
        let stored = &moves(&self.world).machines[self.process.node].committed_end;
        stored.set(stored.get().max(end_offset));
    }

    async fn handle_applied(&self, _: Vec<Applied>) {
        let (world, node) = (&self.world, self.process.node);
        moves(world)
            .history
            .check_applied(node, self.log.catalog().view());
        if world.happens(15) {
            world.sleep(world.spread_ms(1000)).await;
        }
        self.act().await;
    }
}
