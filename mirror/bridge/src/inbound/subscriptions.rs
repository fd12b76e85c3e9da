//! What each subscribed filter has brought.

use mqtt_mapping::renaming::BridgeFilter;
use mqtt_wire::filter::matches;

use super::Setup;

/// One filter, since the start of the process. A message counts for every filter that matches it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SubscriptionStatus {
    /// The filter.
    pub filter: String,
    /// Messages that came, apart from the bridge's own.
    pub received: u64,
    /// Messages that can never be stored.
    pub unusable: u64,
    /// The broker refuses the subscription.
    pub is_refused: bool,
}

/// The counters of all filters.
#[derive(Debug, Default)]
pub struct Subscriptions(Vec<SubscriptionStatus>);

impl Subscriptions {
    /// Nothing has come yet.
    #[must_use]
    pub fn new(filters: &[BridgeFilter]) -> Self {
        let new_status = |filter: &BridgeFilter| SubscriptionStatus {
            filter: filter.filter.clone(),
            ..SubscriptionStatus::default()
        };
        Self(filters.iter().map(new_status).collect())
    }

    /// Counts a message with this topic at the broker.
    pub fn count(&mut self, topic: &str, is_usable: bool) {
        for status in &mut self.0 {
            let shared = status.filter.strip_prefix("$share/");
            let unshared = shared.and_then(|rest| Some(rest.split_once('/')?.1));
            if matches(unshared.unwrap_or(&status.filter), topic) {
                status.received += u64::from(is_usable);
                status.unusable += u64::from(!is_usable);
            }
        }
    }

    /// The counters, with the refusals that `setup` has had on the present connection.
    #[must_use]
    pub fn statuses(&self, setup: Option<&Setup>) -> Vec<SubscriptionStatus> {
        let mut statuses = self.0.clone();
        for status in &mut statuses {
            status.is_refused = setup.is_some_and(|setup| setup.is_refused(&status.filter));
        }
        statuses
    }
}
