//! The health checks: [`examine()`] turns [`Facts`] into [`Finding`]s. No I/O, no clock.
//!
//! `sluice status`, the page, the doctor and the fleet record all show these findings. Every check
//! follows three rules:
//!
//! 1. A standing condition is judged from the present state, so it warns for as long as it stands.
//!    Only events, such as a refused request, expire; see [`incidents`].
//! 2. A fact that could not be gathered is an error in a [`Known`], which is never healthy.
//! 3. What needs no action, such as a finished operation, is no warning.

#![forbid(unsafe_code)]

mod advised_command;
pub mod bottleneck;
pub mod bundle;
mod centre_refusals;
pub mod certificates;
pub mod cluster;
pub mod commands;
pub mod copy;
pub mod damage;
pub mod disk;
pub mod doctor;
mod examine;
mod facts;
mod finding;
pub mod flows;
pub mod forwarding;
pub mod incidents;
pub mod keys;
mod limits;
pub mod links;
mod listeners;
pub mod logins;
mod losses;
pub mod memory;
pub mod missing_report;
pub mod mqtt;
pub mod node;
pub mod orders;
mod outlook;
mod readers;
pub mod refused_order;
pub mod routes;
pub mod settings;
pub mod subscribers;
pub mod tables;
pub mod takeovers;
pub mod targets;
pub mod text;
pub mod tier;
pub mod watch;
pub mod wear;
pub mod writers;

pub use self::advised_command::AdvisedCommand;
pub use self::examine::examine;
pub use self::facts::{Facts, Known, OpenAdmin, Process, ShardFacts, SiteFacts};
pub use self::finding::{Finding, Report, Status};
