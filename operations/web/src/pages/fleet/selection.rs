//! Which gateways the overview lists, and how many sites each of its links leads to.
//!
//! Invariant         a count considers the search and all other facets, but not its own. So it is
//!                   what its link shows.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use fleet_status::{Gateway, Observation, Search, Settings};
use kafka_lite::order::StableSort;

use super::row::Row;
use crate::natural_order;
use crate::query::Query;

/// A property by which gateways are counted and selected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Facet {
    State,
    Problem,
    Version,
    Settings,
    Order,
}

/// The gateways that have one value of a facet.
pub(super) struct Group<'a> {
    pub(super) value: Cow<'a, str>,
    pub(super) site_count: usize,
    /// It is a problem, and more than a warning at one of them.
    pub(super) has_failure: bool,
    /// The last of them.
    last: &'a Gateway,
}

/// The gateways that match the search of a URL.
pub(super) struct Selection<'a> {
    query: &'a Query,
    observation: &'a Observation,
    /// By site and node.
    found: Vec<&'a Gateway>,
}

impl Facet {
    pub(super) const ALL: [Self; 5] = [
        Self::State,
        Self::Problem,
        Self::Version,
        Self::Settings,
        Self::Order,
    ];

    /// Its name in a URL.
    pub(super) const fn parameter(self) -> &'static str {
        match self {
            Self::State => "state",
            Self::Problem => "problem",
            Self::Version => "version",
            Self::Settings => "settings",
            Self::Order => "order",
        }
    }

    fn values<'a>(self, gateway: &'a Gateway, observation: &Observation) -> Vec<Cow<'a, str>> {
        match self {
            Self::State => vec![gateway.state(observation).name().into()],
            Self::Problem => gateway
                .problem_names(observation)
                .into_iter()
                .map(Cow::from)
                .collect(),
            Self::Version => vec![gateway.version.as_str().into()],
            Self::Settings => {
                Vec::from_iter(gateway.settings().map(Settings::group).map(Cow::from))
            }
            Self::Order => {
                let state = gateway.order_state(observation);
                Vec::from_iter(state.map(|state| Cow::from(state.name())))
            }
        }
    }
}

impl<'a> Selection<'a> {
    /// `all` is ordered by site.
    pub(super) fn new(
        query: &'a Query,
        all: &'a [Arc<Gateway>],
        observation: &'a Observation,
    ) -> Self {
        let mut found = Vec::from_iter(all.iter().map(|gateway| &**gateway));
        if let Some(search) = Search::new(query.text("filter")) {
            found.retain(|gateway| search.matches(&Row::new(gateway, observation).searched()));
        }
        Self {
            query,
            observation,
            found,
        }
    }

    /// Those that also have the chosen value of each facet but `ignored`.
    pub(super) fn gateways(&self, ignored: Option<Facet>) -> Vec<&'a Gateway> {
        let mut gateways = self.found.clone();
        for facet in Facet::ALL
            .into_iter()
            .filter(|facet| Some(*facet) != ignored)
        {
            if let Some(chosen) = self.query.get(facet.parameter()) {
                gateways.retain(|gateway| {
                    facet
                        .values(gateway, self.observation)
                        .contains(&chosen.into())
                });
            }
        }
        gateways
    }

    /// Failures come first, then the most widespread problem; the newest version or settings; or
    /// the worst state of an order.
    pub(super) fn groups(&self, facet: Facet) -> Vec<Group<'a>> {
        let mut by_value: BTreeMap<Cow<'a, str>, Group<'a>> = BTreeMap::new();
        for gateway in self.gateways(Some(facet)) {
            for value in facet.values(gateway, self.observation) {
                let group = by_value.entry(value).or_insert_with_key(|value| Group {
                    value: value.clone(),
                    site_count: 1,
                    has_failure: false,
                    last: gateway,
                });
                group.site_count += usize::from(group.last.site != gateway.site);
                group.has_failure |=
                    facet == Facet::Problem && gateway.is_failure(&group.value, self.observation);
                group.last = gateway;
            }
        }
        let mut groups = Vec::from_iter(by_value.into_values());
        // A link cannot select the empty text.
        groups.retain(|group| !group.value.is_empty());
        match facet {
            Facet::State | Facet::Problem => {
                groups.stable_sort_by_key(|group| Reverse((group.has_failure, group.site_count)))
            }
            Facet::Version => groups
                .stable_sort_by(|left, right| natural_order::compare(&right.value, &left.value)),
            Facet::Settings => groups.stable_sort_by_key(|group| Reverse(group.last.settings())),
            Facet::Order => {
                groups.stable_sort_by_key(|group| group.last.order_state(self.observation))
            }
        }
        groups
    }
}

/// The number of sites among gateways that are ordered by site.
pub(super) fn site_count(gateways: &[&Gateway]) -> usize {
    gateways
        .chunk_by(|left, right| left.site == right.site)
        .count()
}
