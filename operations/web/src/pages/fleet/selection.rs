//! Which gateways the overview lists, and how many sites each of its links leads to.
//!
//! Invariant         a count considers the search and all other facets, but not its own. So it is
//!                   what its link shows.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use fleet_status::{Gateway, Settings};
use kafka_lite::order::StableSort;

use crate::natural_order;
use crate::query::Query;

/// A property by which gateways are counted and selected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Facet {
    State,
    Problem,
    Version,
    Settings,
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
    now_ms: i64,
    /// By site and node.
    found: Vec<&'a Gateway>,
}

impl Facet {
    pub(super) const ALL: [Self; 4] = [Self::State, Self::Problem, Self::Version, Self::Settings];

    /// Its name in a URL.
    pub(super) const fn parameter(self) -> &'static str {
        match self {
            Self::State => "state",
            Self::Problem => "problem",
            Self::Version => "version",
            Self::Settings => "settings",
        }
    }

    fn values(self, gateway: &Gateway, now_ms: i64) -> Vec<Cow<'_, str>> {
        match self {
            Self::State => vec![gateway.state(now_ms).name().into()],
            Self::Problem => gateway
                .problem_names(now_ms)
                .into_iter()
                .map(Cow::from)
                .collect(),
            Self::Version => vec![gateway.version.as_str().into()],
            Self::Settings => {
                Vec::from_iter(gateway.settings().map(Settings::group).map(Cow::from))
            }
        }
    }
}

impl<'a> Selection<'a> {
    /// `all` is ordered by site.
    pub(super) fn new(query: &'a Query, all: &'a [Arc<Gateway>], now_ms: i64) -> Self {
        let filter = query.text("filter").to_lowercase();
        let words = Vec::from_iter(filter.split_whitespace());
        let mut found = Vec::from_iter(all.iter().map(|gateway| &**gateway));
        if !words.is_empty() {
            found.retain(|gateway| {
                let text = searched_text(gateway, now_ms);
                words.iter().all(|word| text.contains(word))
            });
        }
        Self {
            query,
            now_ms,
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
                gateways
                    .retain(|gateway| facet.values(gateway, self.now_ms).contains(&chosen.into()));
            }
        }
        gateways
    }

    /// Failures come first, then the most widespread problem; or the newest version or order.
    pub(super) fn groups(&self, facet: Facet) -> Vec<Group<'a>> {
        let mut by_value: BTreeMap<Cow<'a, str>, Group<'a>> = BTreeMap::new();
        for gateway in self.gateways(Some(facet)) {
            for value in facet.values(gateway, self.now_ms) {
                let group = by_value.entry(value).or_insert_with_key(|value| Group {
                    value: value.clone(),
                    site_count: 1,
                    has_failure: false,
                    last: gateway,
                });
                group.site_count += usize::from(group.last.site != gateway.site);
                group.has_failure |=
                    facet == Facet::Problem && gateway.is_failure(&group.value, self.now_ms);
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

/// All that a search can find, in lower case.
fn searched_text(gateway: &Gateway, now_ms: i64) -> String {
    let settings = gateway.settings().map(|settings| settings.to_string());
    let serial = gateway.serial.map(|serial| serial.to_string());
    let mut texts = vec![
        gateway.site.as_str(),
        gateway.state(now_ms).name(),
        &gateway.version,
    ];
    texts.extend(
        [&gateway.host, &settings, &serial]
            .into_iter()
            .flatten()
            .map(String::as_str),
    );
    for finding in &gateway.findings {
        texts.extend([finding.name.as_str(), finding.detail.as_str()]);
    }
    texts.join(" ").to_lowercase()
}
