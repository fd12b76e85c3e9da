//! The one true history of the catalog, taken from the model of the controller's partition, and
//! the checks of the controller against it.
//!
//! A command takes one offset and raises the version by one, so versions and offsets are the same.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use kafka_lite::catalog::{Applied, Catalog, CatalogSnapshot, Command};

use super::{CONTROLLER, placement};
use crate::cluster::world::World;

#[derive(Default)]
pub(super) struct History {
    catalog: RefCell<Catalog>,
    /// The catalog after each change, by its version.
    views: RefCell<BTreeMap<u64, Arc<CatalogSnapshot>>>,
    /// The commands of each change, by the version that it was applied to.
    changes: RefCell<BTreeMap<u64, Vec<Command>>>,
    /// By the version that they were made on.
    plans: RefCell<BTreeMap<u64, Vec<Rc<Plan>>>>,
    /// The highest version that some requester has been told of.
    confirmed: Cell<u64>,
}

/// Commands that some node has planned.
pub(super) struct Plan {
    version: u64,
    commands: Vec<Command>,
    /// Its node has concluded that it was not appended.
    is_withdrawn: Cell<bool>,
}

impl History {
    pub(super) fn view(&self) -> Arc<CatalogSnapshot> {
        self.catalog.borrow().snapshot()
    }

    /// The catalog at `version` and after each later change.
    pub(super) fn views_from(&self, version: u64) -> Vec<Arc<CatalogSnapshot>> {
        let views = self.views.borrow();
        views.range(version..).map(|one| one.1.clone()).collect()
    }

    pub(super) fn confirmed(&self) -> u64 {
        self.confirmed.get()
    }

    /// Applies what the last event has committed.
    pub(super) fn follow(&self, world: &World) {
        let model = world.models[CONTROLLER].borrow();
        let mut catalog = self.catalog.borrow_mut();
        while let Some(record) = model.record_at(catalog.view().version().cast_signed()) {
            let (version, values) = (catalog.view().version(), record.batch.records.iter());
            let commands = values.map(|(_, value)| Command::decode(value.as_ref().unwrap()));
            let commands: Vec<Command> = commands.map(Result::unwrap).collect();
            world.report("catalog changes", (version, &commands));
            self.changes.borrow_mut().insert(version, commands.clone());
            self.check_planned(version);
            for command in &commands {
                let applied = catalog.apply(command);
                let is_rejected = matches!(applied, Applied::Rejected(_));
                assert!(!is_rejected, "[catalog plan] {applied:?}");
            }
            catalog.check_invariants();
            let view = catalog.snapshot();
            for (partition, wanted) in world.placements.iter().enumerate() {
                wanted.replace(placement(&view, partition));
            }
            self.views.borrow_mut().insert(view.version(), view);
        }
    }

    /// The change that follows `version`, if any, was planned on that version and not withdrawn.
    fn check_planned(&self, version: u64) {
        let (changes, plans) = (self.changes.borrow(), self.plans.borrow());
        let Some(commands) = changes.get(&version) else {
            return;
        };
        let plans = plans.get(&version).into_iter().flatten();
        let mut same = plans.filter(|plan| plan.commands == *commands).peekable();
        assert!(
            same.peek().is_some(),
            "[catalog plan] {commands:?} was not planned on version {version}"
        );
        assert!(
            same.any(|plan| !plan.is_withdrawn.get()),
            "[catalog refusal] {commands:?} is committed, and its node was told that it is not"
        );
    }

    pub(super) fn handle_planned(&self, version: u64, commands: Vec<Command>) -> Rc<Plan> {
        let plan = Rc::new(Plan {
            version,
            commands,
            is_withdrawn: Cell::new(false),
        });
        let mut plans = self.plans.borrow_mut();
        plans.entry(version).or_default().push(plan.clone());
        plan
    }

    /// The node plans again, or tells its requester that nothing was changed.
    pub(super) fn handle_withdrawn(&self, plan: &Plan) {
        plan.is_withdrawn.set(true);
        self.check_planned(plan.version);
    }

    /// The node tells its requester that the change is made, or that none was needed.
    pub(super) fn handle_confirmed(&self, plan: &Plan, applied: i64) {
        let Plan {
            version, commands, ..
        } = plan;
        let end = version + commands.len() as u64;
        assert!(
            commands.is_empty()
                || self.changes.borrow().get(version) == Some(commands)
                    && applied.cast_unsigned() >= end,
            "[catalog confirmation] {commands:?} is not committed at {version}, or not applied"
        );
        self.confirmed.set(self.confirmed.get().max(end));
    }

    /// A node's catalog is one of those in the history.
    pub(super) fn check_applied(&self, node: usize, view: &CatalogSnapshot) {
        let (views, version) = (self.views.borrow(), view.version());
        let is_same = |known: &Arc<CatalogSnapshot>| format!("{known:?}") == format!("{view:?}");
        assert!(
            version == 0 || views.get(&version).is_some_and(is_same),
            "[catalog apply] n{node} has a version {version} that is not the committed one"
        );
    }
}
