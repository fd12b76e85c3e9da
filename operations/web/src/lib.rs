//! The web page of the admin listener: its rules and its HTML. No I/O, no clock.
//!
//! The daemon gathers facts and passes them to [`pages`]. [`guard`] decides which requests are
//! served, [`history`] keeps what the plots show, and [`search`] finds records in batches.
//! The command line shares [`csv`], [`fleet_site`] and [`mqtt_tree`], so that both show the same.

#![forbid(unsafe_code)]

pub mod csv;
mod display;
mod fields;
pub mod fleet_site;
pub mod guard;
pub mod history;
pub mod limits;
pub mod mqtt_tree;
pub mod natural_order;
pub mod pages;
mod plot;
pub mod query;
pub mod range_plot;
pub mod search;
mod series;
mod sparkplug;
mod units;
mod verdict;

/// The files that every page loads: path, content type and content.
pub const ASSETS: [(&str, &str, &str); 3] = [
    (
        "/ui/style.css",
        "text/css; charset=utf-8",
        include_str!("../assets/style.css"),
    ),
    (
        "/ui/live.js",
        "text/javascript; charset=utf-8",
        include_str!("../assets/live.js"),
    ),
    (
        "/ui/icon.svg",
        "image/svg+xml",
        include_str!("../assets/icon.svg"),
    ),
];
