//! What one node does about the records in its site's topic of orders.
//!
//! Every data node has an inbox, and the [`Ledger`] settles which of them runs an order. The caller
//! reads the topic to its end, and then carries out each [`Action`] before it polls for the next.
//!
//! Invariants        1. memory is bounded: one order and two results for each slot, and the
//!                      order in force.
//!                   2. an order runs only while the ledger says that it is new.
//!                   3. only the node that has accepted an order publishes its final result, unless
//!                      that node is down.

mod bundles;
mod restore;

use std::collections::BTreeMap;
use std::time::Duration;

use admin_api::site::Outcome;
use kafka_lite::backoff::Backoff;

pub use self::restore::Readiness;
use self::restore::Restore;
use crate::in_force::{LocalChanges, LocalState, SignedOrder};
use crate::key::PublicKey;
use crate::ledger::{Claim, Ledger, Standing, position};
use crate::limits::{BACKOFF_INTERVALS_MAX, BACKOFF_MAX};
use crate::modules::Indexes;
use crate::order::{Order, OrderResult, Rejection, Slot};
use crate::refusal::RefusedOrder;
use crate::renewal::Mailbox;

const UNKNOWN: &str = "the site has accepted the request, but its outcome is unknown: the node \
                       stopped, or the result was lost; check the site before you repeat it";
const REFUSED: &str =
    "the site has refused the settings, and its reason was lost; apply them again";

/// The next step of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Commit the claim and call the route, then call [`Inbox::handle_response`]. For settings, the
    /// claim is part of their commit.
    Run(Order, Claim),
    /// Apply settings that the site has had in force and has lost, with the claim in their commit.
    /// Then call [`Inbox::handle_restored`].
    Restore(Order, Claim, LocalChanges),
    /// Write the result to the topic, then call [`Inbox::handle_published`].
    Publish(Slot, OrderResult),
}

/// One node's view of the topic.
#[derive(Debug)]
pub struct Inbox {
    /// The orders with this node's bundle.
    pub bundles: Mailbox,
    /// Where the centre has the modules of the orders.
    pub modules: Indexes,
    /// The last value of the gateway's [`crate::copy`].
    pub copy: Option<Vec<u8>>,
    site: String,
    keys: Vec<PublicKey>,
    node: i32,
    interval: Duration,
    settings: SlotState,
    request: SlotState,
    restore: Restore,
    local: LocalState,
    /// The position of the latest key that has signed an order in the topic.
    newest_key: Option<usize>,
    rejected: BTreeMap<Rejection, u64>,
    last_rejection: Option<Rejection>,
}

#[derive(Debug, Default)]
struct SlotState {
    /// The valid order of the highest rank.
    order: Option<SignedOrder>,
    /// The last result in the topic.
    published: Option<OrderResult>,
    /// A result that is not in the topic yet.
    unsent: Option<OrderResult>,
    backoff: Backoff,
    retry_at: Duration,
}

impl SlotState {
    /// Whether the topic has the final result of the order.
    fn has_result(&self) -> bool {
        let both = self.order.as_ref().zip(self.published.as_ref());
        both.is_some_and(|(signed, result)| {
            result.serial == signed.claim.serial && !result.retrying
        })
    }
}

impl Inbox {
    /// The inbox of `node`, with the values of `fleet.site`, `fleet.keys` and `fleet.interval`.
    pub fn new(site: &str, keys: &[PublicKey], node: i32, interval: Duration) -> Self {
        Self {
            bundles: Mailbox::default(),
            modules: Indexes::default(),
            copy: None,
            site: site.to_owned(),
            keys: keys.to_vec(),
            node,
            interval,
            settings: SlotState::default(),
            request: SlotState::default(),
            restore: Restore::default(),
            local: LocalState::default(),
            newest_key: None,
            rejected: BTreeMap::new(),
            last_rejection: None,
        }
    }

    /// The longest pause after failures, of an order or of the connection.
    pub fn backoff_max(&self) -> Duration {
        (self.interval.saturating_mul(BACKOFF_INTERVALS_MAX))
            .min(BACKOFF_MAX)
            .max(self.interval)
    }

    /// Whether an order for settings has been neither applied nor refused for good.
    pub fn has_pending_settings(&self, ledger: &Ledger) -> bool {
        let is_new = |signed: &SignedOrder| {
            signed.order.is_allowed()
                && ledger.standing(&self.keys, Slot::Settings, &signed.claim) == Standing::New
        };
        self.settings.order.as_ref().is_some_and(is_new) && !self.settings.has_result()
    }

    /// The refusal that the catalog should have in place of `stored`. Only the newest order for
    /// settings changes it.
    pub fn refusal(&self, ledger: &Ledger, stored: Option<&RefusedOrder>) -> Option<RefusedOrder> {
        let claim = self.settings.order.as_ref().map(|signed| signed.claim);
        let newest = claim.filter(|claim| {
            let standing = ledger.standing(&self.keys, Slot::Settings, claim);
            matches!(standing, Standing::New | Standing::AcceptedBy(_))
                && stored.is_none_or(|stored| stored.serial != claim.serial)
        });
        let Some(Claim { serial, .. }) = newest else {
            return stored.cloned();
        };
        let mut results = self.settings.unsent.iter().chain(&self.settings.published);
        RefusedOrder::of(results.find(|result| result.serial == serial)?)
    }

    /// Ends the pause after settings that could not be applied yet, because records wait for them.
    pub const fn retry_settings_now(&mut self) {
        self.settings.retry_at = Duration::ZERO;
        self.restore.retry_at = Duration::ZERO;
    }

    /// The number of records that were rejected for this reason.
    pub fn rejected(&self, reason: Rejection) -> u64 {
        self.rejected.get(&reason).copied().unwrap_or(0)
    }

    /// Why a record was rejected, unless a valid order has followed it.
    pub const fn last_rejection(&self) -> Option<Rejection> {
        self.last_rejection
    }

    /// Takes the next record of the topic.
    pub fn handle_record(&mut self, key: &[u8], value: Option<&[u8]>) {
        for slot in Slot::ALL {
            if key == slot.result_key().as_bytes() {
                let result = value.and_then(OrderResult::decode);
                if let (Slot::Settings, Some(result)) = (slot, &result) {
                    self.take_evidence(result);
                }
                self.state(slot).published = result;
                return;
            }
            if key == slot.key().as_bytes() {
                // A tombstone is not signed, so it withdraws nothing.
                if let Some(Err(reason)) = value.map(|value| self.take_order(slot, value)) {
                    self.handle_rejected(reason);
                }
                return;
            }
        }
        if key == crate::copy::RECORD_KEY.as_bytes() {
            self.copy = value.map(<[u8]>::to_vec);
        }
        self.modules.handle_record(key, value);
        self.handle_other_record(key, value);
    }

    /// Counts a rejected record, such as one that was too large to be fetched.
    pub fn handle_rejected(&mut self, reason: Rejection) {
        *self.rejected.entry(reason).or_default() += 1;
        self.last_rejection = Some(reason);
    }

    /// The topic was deleted or has lost records, and is read again from its start.
    pub fn handle_topic_reset(&mut self) {
        self.restore = Restore::default();
        self.bundles.clear();
        self.modules = Indexes::default();
        self.copy = None;
        for slot in Slot::ALL {
            let state = self.state(slot);
            *state = SlotState {
                unsent: state.unsent.take(),
                ..SlotState::default()
            };
        }
        self.last_rejection = None;
    }

    fn verify(&self, slot: Slot, value: &[u8]) -> Result<SignedOrder, Rejection> {
        let (order, signer) = Order::verify(value, &self.keys, &self.site, slot)?;
        let claim = Claim {
            signer,
            serial: order.serial,
            node: self.node,
        };
        let value = value.to_vec();
        Ok(SignedOrder {
            order,
            claim,
            value,
        })
    }

    fn take_order(&mut self, slot: Slot, value: &[u8]) -> Result<(), Rejection> {
        let signed = self.verify(slot, value)?;
        let Claim { signer, serial, .. } = signed.claim;
        let key = position(&self.keys, signer);
        if key < self.newest_key {
            return Err(Rejection::Retired);
        }
        self.newest_key = key;
        let state = self.state(slot);
        if (state.order.as_ref())
            .is_some_and(|kept| kept.claim.signer == signer && kept.claim.serial >= serial)
        {
            return Err(Rejection::Old);
        }
        let is_allowed = signed.order.is_allowed();
        state.order = Some(signed);
        (state.backoff, state.retry_at) = (Backoff::default(), Duration::ZERO);
        self.last_rejection = None;
        if slot == Slot::Settings {
            self.restore.later_serial = Some(serial);
        }
        // A forbidden order is kept, so that it gets a result.
        is_allowed.then_some(()).ok_or(Rejection::Forbidden)
    }

    /// The next step, given the site's ledger and the nodes that are up.
    pub fn poll(&mut self, now: Duration, ledger: &Ledger, nodes_up: &[i32]) -> Option<Action> {
        let restore = self.poll_restore(now, ledger);
        if restore.is_some() || self.is_restore_first(ledger) {
            return restore;
        }
        (Slot::ALL.into_iter()).find_map(|slot| self.poll_slot(slot, now, ledger, nodes_up))
    }

    fn poll_slot(
        &mut self,
        slot: Slot,
        now: Duration,
        ledger: &Ledger,
        nodes_up: &[i32],
    ) -> Option<Action> {
        let state = self.state(slot);
        if let Some(result) = &state.unsent {
            return Some(Action::Publish(slot, result.clone()));
        }
        let SignedOrder { order, claim, .. } = state.order.clone()?;
        let is_due = now >= state.retry_at;
        let has_result = state.has_result();
        let is_retired = position(&self.keys, claim.signer) < self.newest_key;
        let mut result = match ledger.standing(&self.keys, slot, &claim) {
            Standing::Old => return self.discard(slot, Rejection::Old, has_result),
            Standing::Retired => return self.discard(slot, Rejection::Retired, has_result),
            Standing::New if is_retired => {
                return self.discard(slot, Rejection::Retired, has_result);
            }
            Standing::AcceptedBy(node) if node != self.node && nodes_up.contains(&node) => {
                return None;
            }
            Standing::AcceptedBy(_) => result_from(ledger, slot, claim.serial),
            Standing::New if !order.is_allowed() => {
                OrderResult::new(claim.serial, 403, &Rejection::Forbidden.to_string())
            }
            // A new or restored gateway repeats no request, and runs no settings that were refused.
            Standing::New => return (!has_result && is_due).then_some(Action::Run(order, claim)),
        };
        if has_result {
            return None;
        }
        self.add_report(ledger, slot, &mut result);
        Some(Action::Publish(slot, result))
    }

    /// Drops an order that can never run. One that has a result is only history.
    fn discard(&mut self, slot: Slot, reason: Rejection, has_result: bool) -> Option<Action> {
        self.state(slot).order = None;
        if !has_result {
            self.handle_rejected(reason);
        }
        None
    }

    /// Takes the response to [`Action::Run`], and the ledger as it is afterwards. Returns the
    /// result, or `None` if another node has run the order.
    pub fn handle_response(
        &mut self,
        now: Duration,
        ledger: &Ledger,
        slot: Slot,
        (status, body): (u16, &str),
    ) -> Option<OrderResult> {
        let SignedOrder { order, claim, .. } = self.state(slot).order.as_ref()?;
        let (claim, is_read) = (*claim, order.is_read());
        let mut result = OrderResult::new(claim.serial, status, body);
        let is_in_force = (ledger.in_force()).is_some_and(|ordered| ordered.serial == claim.serial);
        match ledger.standing(&self.keys, slot, &claim) {
            Standing::AcceptedBy(node) if node == self.node => {
                // The commit has succeeded, although the route did not learn of it.
                if slot == Slot::Settings && is_in_force && !result.is_success() {
                    result = result_from(ledger, slot, claim.serial);
                }
            }
            Standing::AcceptedBy(_) | Standing::Old | Standing::Retired => return None,
            // Without a majority nothing can be committed, but the site can still be questioned.
            Standing::New => result.retrying = !is_read,
        }
        self.add_report(ledger, slot, &mut result);
        let (first, longest) = (self.interval, self.backoff_max());
        let state = self.state(slot);
        state.retry_at = now + state.backoff.fail_without_jitter(first, longest);
        state.unsent = Some(result.clone()).filter(|new| state.published.as_ref() != Some(new));
        Some(result)
    }

    /// The settings of an [`Action::Run`] wait for their modules. They get no result yet, and are
    /// due again at any later time.
    pub fn postpone_settings(&mut self, now: Duration) {
        self.settings.retry_at = now + Duration::from_nanos(1);
    }

    /// The centre has stored the result of an [`Action::Publish`].
    pub fn handle_published(&mut self, slot: Slot, result: OrderResult) {
        if slot == Slot::Settings {
            self.note_own_report(&result);
        }
        let state = self.state(slot);
        (state.published, state.unsent) = (Some(result), None);
    }

    const fn state(&mut self, slot: Slot) -> &mut SlotState {
        match slot {
            Slot::Settings => &mut self.settings,
            Slot::Request => &mut self.request,
        }
    }
}

/// What the ledger says of an accepted order whose response is lost.
fn result_from(ledger: &Ledger, slot: Slot, serial: u64) -> OrderResult {
    let in_force = ledger.in_force().filter(|ordered| ordered.serial == serial);
    match (slot, in_force) {
        (Slot::Request, _) => OrderResult::new(serial, 500, UNKNOWN),
        (Slot::Settings, None) => OrderResult::new(serial, 400, REFUSED),
        (Slot::Settings, Some(ordered)) => {
            let outcome = Outcome {
                committed: true,
                revision: Some(ordered.revision),
                warnings: vec!["the list of changes was lost".to_owned()],
                ..Outcome::default()
            };
            let body = admin_api::to_json(&outcome);
            OrderResult::new(serial, 200, &body)
        }
    }
}
