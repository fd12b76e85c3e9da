//! Tells the catalog whether the site has refused its newest ordered settings.

use daemon_runtime::lock::lock;
use fleet::Ledger;
use fleet::refusal::RefusedOrder;
use tracing::debug;

use super::Task;

impl Task {
    /// A failure delays no order, and the next round tries again.
    pub(super) async fn store_refusal(&self, ledger: &Ledger) {
        let control = &self.admin.control;
        let read = control.execute(0, |shard| RefusedOrder::stored(&shard.catalog()));
        let Ok(stored) = read.await else {
            return;
        };
        let wanted = lock(&self.link).inbox.refusal(ledger, stored.as_ref());
        if wanted == stored {
            return;
        }
        let replace = move |shard| daemon_site::refusal::replace(shard, stored, wanted);
        let replaced = control.run(0, replace).await;
        if !matches!(replaced, Ok(Ok(()))) {
            debug!(?replaced, "the refusal of an order is not stored yet");
        }
    }
}
