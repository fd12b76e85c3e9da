//! The table of the overview: its columns and their order.

use std::cmp::{Ordering, Reverse};

use fleet_status::{Gateway, Observation};
use kafka_lite::order::StableSort;
use maud::{Html, html};

use super::OVERVIEW_PATH;
use super::row::Row;
use crate::natural_order::compare;
use crate::pages::table_with_headings;
use crate::query::Query;

/// A column. Its first click puts those gateways first that an operator is looking for.
struct Column {
    /// Starts with `#` for numbers.
    title: &'static str,
    /// Its value of the parameter `sort`.
    name: &'static str,
    /// Whether that first order goes from large values to small ones.
    is_descending: bool,
    /// That order.
    compare: fn(&Gateway, &Gateway, &Observation) -> Ordering,
}

const HEALTH: Column = Column {
    title: "Health",
    name: "health",
    is_descending: false,
    compare: |left, right, observation| left.urgency(observation).cmp(&right.urgency(observation)),
};

static COLUMNS: [Column; 8] = [
    Column {
        title: "Site",
        name: "site",
        is_descending: false,
        compare: |left, right, _| compare(&left.site, &right.site),
    },
    HEALTH,
    Column {
        title: "Problem",
        name: "problem",
        is_descending: false,
        compare: |left, right, observation| {
            let name = |gateway| {
                Gateway::problem_names(gateway, observation)
                    .first()
                    .copied()
            };
            known_first(name(left)).cmp(&known_first(name(right)))
        },
    },
    Column {
        title: "#Backlog",
        name: "backlog",
        is_descending: true,
        compare: |left, right, _| right.lag_records.cmp(&left.lag_records),
    },
    Column {
        title: "#Disk",
        name: "disk",
        is_descending: true,
        compare: |left, right, _| right.disk_percent().cmp(&left.disk_percent()),
    },
    Column {
        title: "Card life",
        name: "card",
        is_descending: false,
        compare: |left, right, _| {
            known_first(left.flash_life_seconds()).cmp(&known_first(right.flash_life_seconds()))
        },
    },
    Column {
        title: "Version",
        name: "version",
        is_descending: false,
        compare: |left, right, _| compare(&left.version, &right.version),
    },
    Column {
        title: "Settings",
        name: "settings",
        is_descending: true,
        compare: |left, right, _| right.settings().cmp(&left.settings()),
    },
];

/// A sort key that puts `None` last.
fn known_first<T>(value: Option<T>) -> Reverse<Option<Reverse<T>>> {
    Reverse(value.map(Reverse))
}

/// The order that the parameters `sort` and `reverse` ask for; by default the worst first.
pub(super) struct Sorting {
    column: &'static Column,
    is_reversed: bool,
}

impl Sorting {
    pub(super) fn of(query: &Query) -> Self {
        let mut columns = COLUMNS.iter();
        Self {
            column: columns
                .find(|column| column.name == query.text("sort"))
                .unwrap_or(&HEALTH),
            is_reversed: query.get("reverse").is_some(),
        }
    }

    /// Equal gateways keep their order.
    pub(super) fn sort(&self, gateways: &mut [&Gateway], observation: &Observation) {
        gateways.stable_sort_by(|left, right| match self.is_reversed {
            true => (self.column.compare)(right, left, observation),
            false => (self.column.compare)(left, right, observation),
        });
    }

    /// The table of these gateways, whose headings are links that sort it.
    pub(super) fn table(
        &self,
        query: &Query,
        gateways: &[&Gateway],
        observation: &Observation,
    ) -> Html {
        let titles = COLUMNS.each_ref().map(|column| column.title);
        let headings = html! { @for column in &COLUMNS { (self.heading(query, column)) } };
        let rows = html! { @for gateway in gateways { (Row::new(gateway, observation).html()) } };
        html! { div.gateways { (table_with_headings(&titles, &headings, &rows)) } }
    }

    fn heading(&self, query: &Query, column: &Column) -> Html {
        let is_current = column.name == self.column.name;
        let direction = match column.is_descending == self.is_reversed {
            true => "ascending",
            false => "descending",
        };
        let reverse = if is_current && !self.is_reversed {
            "true"
        } else {
            ""
        };
        let changes = [("sort", column.name), ("reverse", reverse), ("after", "")];
        html! {
            th.number[column.title.starts_with('#')] scope="col"
                aria-sort=[is_current.then_some(direction)] {
                a href=(query.link(OVERVIEW_PATH, &changes)) {
                    (column.title.trim_start_matches('#'))
                }
            }
        }
    }
}
