//! Keeps the site and its topic in agreement about the order in force, whichever has lost it.

use std::time::Duration;

use kafka_lite::backoff::Backoff;

use super::{Action, Inbox, result_from};
use crate::in_force::{
    Evidence, LocalChanges, LocalState, MissingSettings, SettingsReport, SignedOrder,
};
use crate::ledger::{Ledger, Standing, position};
use crate::limits::{RESTORE_ATTEMPTS_FIRST, RESTORE_PAUSE};
use crate::order::{OrderResult, Slot};

/// Whether a node has the settings that its topic of orders asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// It has them, or the topic asks for none.
    Ready,
    /// An order has been neither applied nor refused for good.
    Pending,
    /// It needs a new order.
    Missing(MissingSettings),
}

/// The evidence in the topic, and the attempts to follow it.
#[derive(Debug, Default)]
pub(super) struct Restore {
    evidence: Evidence,
    /// The serial of an order for settings that follows the last final result.
    pub(super) later_serial: Option<u64>,
    /// The topic has lost its first records.
    is_truncated: bool,
    backoff: Backoff,
    pub(super) retry_at: Duration,
    refusal: Option<String>,
    /// It has had to wait for modules, which must not delay a newer order.
    is_postponed: bool,
    /// This node's report when the topic last had it. The nodes' files can differ, and they must
    /// not correct each other for ever.
    agreed: Option<SettingsReport>,
}

impl Inbox {
    /// Takes the state that belongs to the ledger of the following calls.
    pub fn set_local_state(&mut self, local: LocalState) {
        self.local = local;
    }

    /// Takes the first offset that the topic still has.
    pub const fn handle_log_start(&mut self, offset: i64) {
        self.restore.is_truncated |= offset > 0;
    }

    /// Whether an order in force may have expired with its result.
    const fn may_have_expired(&self) -> bool {
        self.restore.is_truncated && self.settings.published.is_none()
    }

    pub(super) fn take_evidence(&mut self, result: &OrderResult) {
        if !result.retrying {
            self.restore.later_serial = None;
        }
        let copy = self.copy_in(result);
        let newest = self.settings.order.as_ref();
        let evidence = &mut self.restore.evidence;
        evidence.handle_result(&self.keys, result, newest, copy);
    }

    fn copy_in(&self, result: &OrderResult) -> Result<SignedOrder, MissingSettings> {
        let report = result.in_force.as_ref().ok_or(MissingSettings::NoOrder)?;
        let value = report.order_value().ok_or(MissingSettings::NoOrder)?;
        let verified = self.verify(Slot::Settings, &value);
        let signed = verified.map_err(|_| MissingSettings::NoOrder)?;
        if signed.claim.serial != report.serial || !signed.order.is_allowed() {
            return Err(MissingSettings::NoOrder);
        }
        if self.is_retired(&signed) {
            return Err(MissingSettings::Retired);
        }
        Ok(signed)
    }

    fn is_retired(&self, signed: &SignedOrder) -> bool {
        position(&self.keys, signed.claim.signer) < self.newest_key
    }

    /// The order that the site has applied and its ledger lacks, if there is one.
    fn lost_order(
        &self,
        ledger: &Ledger,
    ) -> Result<Option<(&SignedOrder, LocalChanges)>, MissingSettings> {
        let is_new = self.local.is_new && ledger.in_force().is_none();
        let (signed, local) = match &self.restore.evidence {
            Evidence::Order(signed, local) => (&**signed, *local),
            Evidence::Unusable(cause, _) if is_new => return Err(cause.clone()),
            Evidence::Unusable(cause, Some(report)) if self.has_missed(report, ledger) => {
                return Err(cause.clone());
            }
            Evidence::None if is_new && self.may_have_expired() => {
                return Err(MissingSettings::NoOrder);
            }
            Evidence::Unusable(..) | Evidence::None => return Ok(None),
        };
        match ledger.standing(&self.keys, Slot::Settings, &signed.claim) {
            _ if is_new && local.is_changed => Err(MissingSettings::ChangedLocally),
            // A forged result must not make a site that has settings obey a stolen key.
            Standing::New if !is_new && self.is_retired(signed) => Err(MissingSettings::Retired),
            Standing::New => Ok(Some((signed, local))),
            _ if !is_new => Ok(None),
            Standing::Retired => Err(MissingSettings::Retired),
            Standing::Old | Standing::AcceptedBy(_) => Err(MissingSettings::Refused(
                "it has also refused the order that followed".to_owned(),
            )),
        }
    }

    /// Whether a report names a later order than the ledger, as after the restore of a backup.
    /// Reports are not signed, so an order that follows one overrules it, whatever their serials.
    fn has_missed(&self, report: &SettingsReport, ledger: &Ledger) -> bool {
        ledger.in_force().is_none_or(|order| {
            order.serial < report.serial && self.restore.later_serial != Some(order.serial)
        })
    }

    /// Whether the site has had an order in force that the ledger lacks.
    pub fn lacks_order_in_force(&self, ledger: &Ledger) -> bool {
        !matches!(self.lost_order(ledger), Ok(None))
    }

    /// Whether the node must hold its records like a new one. A member of a cluster may only be
    /// late with its catalog, so it holds them only if it cannot restore the order.
    pub fn must_hold_records(&self, ledger: &Ledger, is_clustered: bool) -> bool {
        match self.lost_order(ledger) {
            Ok(None) => false,
            Ok(Some(_)) => !is_clustered || self.restore.refusal.is_some(),
            Err(_) => true,
        }
    }

    pub(super) fn poll_restore(&self, now: Duration, ledger: &Ledger) -> Option<Action> {
        let (signed, local) = self.lost_order(ledger).ok()??;
        let is_due = now >= self.restore.retry_at;
        is_due.then(|| Action::Restore(signed.order.clone(), signed.claim, local))
    }

    /// Whether newer orders wait, so that they are checked against the settings that were in force.
    pub(super) fn is_restore_first(&self, ledger: &Ledger) -> bool {
        matches!(self.lost_order(ledger), Ok(Some(_)))
            && self.restore.refusal.is_none()
            && !self.restore.is_postponed
            && self.restore.backoff.failures() < RESTORE_ATTEMPTS_FIRST
    }

    /// Takes the response to [`Action::Restore`]. Even a refusal is retried, because its cause may
    /// be a file that is yet to be installed.
    pub fn handle_restored(&mut self, now: Duration, (status, body): (u16, &str)) {
        let longest = self.backoff_max();
        let restore = &mut self.restore;
        restore.retry_at = now + restore.backoff.fail_without_jitter(RESTORE_PAUSE, longest);
        restore.refusal = (400..500).contains(&status).then(|| body.trim().to_owned());
    }

    /// As [`Self::postpone_settings`], for [`Action::Restore`].
    pub fn postpone_restore(&mut self, now: Duration) {
        let restore = &mut self.restore;
        restore.retry_at = now + Duration::from_nanos(1);
        (restore.is_postponed, restore.refusal) = (true, None);
    }

    /// Whether the node has its settings, once the topic has been read to its end.
    pub fn readiness(&self, ledger: &Ledger) -> Readiness {
        if self.has_pending_settings(ledger) {
            return Readiness::Pending;
        }
        match (self.lost_order(ledger), &self.restore.refusal) {
            (Ok(None), _) => Readiness::Ready,
            (Ok(Some(_)), None) => Readiness::Pending,
            (Ok(Some(_)), Some(reason)) => {
                Readiness::Missing(MissingSettings::Refused(reason.clone()))
            }
            (Err(cause), _) => Readiness::Missing(cause),
        }
    }

    /// The record of the order in force, from the catalog or else from the topic.
    pub fn order_in_force(&self, ledger: &Ledger) -> Option<&[u8]> {
        let serial = ledger.in_force()?.serial;
        let mut seen = (self.settings.order.iter()).chain(self.restore.evidence.order());
        let seen = seen.find(|signed| signed.claim.serial == serial);
        let stored = self.local.stored_order.as_deref();
        stored.or_else(|| seen.map(|signed| signed.value.as_slice()))
    }

    /// `None` if the topic knows more than this node.
    fn own_report(&self, ledger: &Ledger) -> Option<SettingsReport> {
        if self.lacks_order_in_force(ledger) {
            return None;
        }
        Some(SettingsReport::new(
            ledger.in_force()?.serial,
            self.order_in_force(ledger),
            self.local.changes.unwrap_or_default(),
        ))
    }

    /// Adds the order in force to a result for settings.
    pub(super) fn add_report(&self, ledger: &Ledger, slot: Slot, result: &mut OrderResult) {
        if slot == Slot::Settings {
            let own = self.own_report(ledger);
            let is_unknown = self.local.is_new && self.may_have_expired();
            result.in_force =
                own.or_else(|| self.restore.evidence.report().filter(|_| !is_unknown));
        }
    }

    /// A result for settings to publish, if the topic does not say what is in force: it is new or
    /// restored, release 0.4.0 has written it, or the settings were changed at the site.
    pub fn poll_correction(&mut self, ledger: &Ledger) -> Option<OrderResult> {
        let awaits_result = self.settings.order.is_some() && !self.settings.has_result();
        if self.may_have_expired()
            && !awaits_result
            && !self.local.is_new
            && ledger.in_force().is_none()
        {
            // The next card must not wait for settings that never existed.
            let mut result = OrderResult::new(0, 200, "");
            result.in_force = Some(SettingsReport::default());
            return Some(result);
        }
        if awaits_result || self.local.changes.is_none() {
            return None;
        }
        let own = self.own_report(ledger)?;
        let published = self.settings.published.as_ref();
        if let Some(reported) = published.and_then(|result| result.in_force.as_ref())
            && reported.serial == own.serial
            && (reported.order == own.order || own.order.is_none())
            && (reported.local == own.local || self.restore.agreed.as_ref() == Some(&own))
        {
            self.restore.agreed = Some(own);
            return None;
        }
        let mut result = published
            .cloned()
            .unwrap_or_else(|| result_from(ledger, Slot::Settings, own.serial));
        result.in_force = Some(own);
        Some(result)
    }

    pub(super) fn note_own_report(&mut self, result: &OrderResult) {
        // Without a report it says that the settings are unknown, even before it is read back.
        if result.in_force.is_none() {
            self.take_evidence(result);
        }
        self.restore.agreed.clone_from(&result.in_force);
    }
}
