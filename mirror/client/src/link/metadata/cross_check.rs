//! Asking all brokers of the centre about one topic.
//!
//! A broker that is cut off from its controller names old leaders, and has a short log. So does
//! every broker of a centre that was restored. Only the other brokers can tell the two apart, so
//! repeated responses of one broker count once.
//!
//! Invariants        1. a listed broker is left out only if an attempt to reach it has failed
//!                   during the cross-check. 2. one that has worked before is left out only if most
//!                   brokers have responded. One that has never worked may be behind a firewall.
//! Source            KIP-320.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kafka_lite::order::CollectByInsert;
use mirror_policy::brokers::Address;
use mirror_policy::limits::CROSS_CHECK_BROKERS_MAX;

use crate::link::Dial;

/// The broker that has sent a Metadata response, and what the link knows of the others.
#[derive(Clone, Copy)]
pub(in crate::link) struct Respondent<'a> {
    pub(in crate::link) address: &'a Address,
    pub(in crate::link) dials: &'a BTreeMap<Address, Dial>,
}

/// A cross-check in progress.
#[derive(Clone, Debug)]
pub(in crate::link) struct CrossCheck {
    pub(in crate::link) started_at: Duration,
    pub(in crate::link) responded: BTreeSet<Address>,
    /// The link's owner waits for it. Any other cross-check ends at the first current response.
    pub(super) is_requested: bool,
    /// Some broker knows at least as much as the link.
    pub(super) has_current_response: bool,
}

impl CrossCheck {
    pub(super) fn new(now: Duration, is_requested: bool) -> Self {
        Self {
            started_at: now,
            responded: BTreeSet::new(),
            is_requested,
            has_current_response: false,
        }
    }

    /// Whether enough of the `listed` brokers have responded. An address that is not listed may be
    /// another name of one that is, so it does not count.
    pub(super) fn is_complete(
        &self,
        listed: &BTreeMap<i32, Address>,
        dials: &BTreeMap<Address, Dial>,
    ) -> bool {
        let listed: BTreeSet<&Address> = listed.values().collect_by_insert();
        let (responded, missing): (Vec<&Address>, Vec<&Address>) = listed
            .iter()
            .partition(|address| self.responded.contains(**address));
        if listed.len() == 1 || responded.len() >= CROSS_CHECK_BROKERS_MAX {
            return true;
        }
        let has_majority = responded.len() > missing.len();
        let may_be_left_out = |dial: &Dial| {
            let has_worked = dial.cluster_id.is_some();
            dial.failed_at >= Some(self.started_at) && (has_majority || !has_worked)
        };
        missing
            .into_iter()
            .all(|address| dials.get(address).is_some_and(may_be_left_out))
    }
}
