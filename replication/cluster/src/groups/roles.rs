//! What the roles of nodes mean for all replicas of a shard, and a witness's disk.

use std::rc::{Rc, Weak};

use storage_segments::disk::Clock;

use super::Groups;
use super::limits::WITNESS_SPACE_INTERVAL;
use super::shared::Shared;
use crate::host::{Host, Roles};

impl<H: Host> Groups<H> {
    /// Sets the roles. Call [`Self::set_catalog_version`] with the version that has them next.
    pub fn set_roles(&self, roles: Roles) {
        if *self.shared.roles.borrow() == roles {
            return;
        }
        self.shared.roles.replace(roles);
        let replicas = self.all();
        self.shared.host.spawn(Box::pin(async move {
            for replica in replicas {
                replica.handle_roles_changed();
            }
        }));
    }

    /// Whether this witness has dropped records that it does not know all data nodes to have. After
    /// a start it knows that only once the leaders have heard from all of them.
    pub fn may_lack_needed_records(&self) -> bool {
        let replicas = self.by_key.borrow();
        replicas.values().any(|one| one.may_lack_needed_records())
    }

    /// How often this witness has dropped records that a data node lacked, since its start.
    pub fn overflow_count(&self) -> u64 {
        self.shared.overflow_count.get()
    }

    /// Frees space on a full witness: first what all data nodes have, and only if there is none of
    /// that, the older half of its largest log. Otherwise it would stop all writes for as long as a
    /// data node is down. `refusals` is the budget's count when space was last freed.
    async fn free_witness_space(&self, refusals: &mut u64) {
        let replicas = self.all();
        let Some(engine) = replicas.first().map(|replica| replica.engine().clone()) else {
            return;
        };
        // A shortage can begin and end between two checks.
        if engine.full_since().is_none() && engine.disk_budget().refused_count() == *refusals {
            return;
        }
        let mut has_trimmed = false;
        for replica in &replicas {
            has_trimmed |= replica.trim_witness().await;
        }
        let droppable = replicas.iter().filter(|one| one.has_droppable_records());
        if !has_trimmed
            && let Some(largest) = droppable.max_by_key(|one| one.log().size_bytes())
            && largest.drop_oldest_records().await
        {
            let count = &self.shared.overflow_count;
            count.set(count.get() + 1);
        }
        *refusals = engine.disk_budget().refused_count();
        engine.handle_space_freed();
    }
}

/// Keeps a witness's disk from staying full.
pub(super) async fn free_space<H: Host>(groups: Weak<Groups<H>>, shared: Rc<Shared<H>>) {
    let mut refusals = 0;
    loop {
        shared.clock.sleep(WITNESS_SPACE_INTERVAL).await;
        let Some(groups) = groups.upgrade() else {
            return;
        };
        groups.free_witness_space(&mut refusals).await;
    }
}
