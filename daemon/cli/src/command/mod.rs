//! The client commands, each in its own module, and what they share.

mod abandon;
pub mod acl;
pub mod admin_client;
pub mod client;
pub mod cluster;
pub mod cluster_moves;
pub mod consume;
pub mod demo;
mod escape;
pub mod forget;
mod group;
mod list;
pub mod login;
pub mod losses;
pub mod mirror;
pub mod mirror_commands;
pub mod mirror_replay;
pub mod mirror_request;
pub mod mirror_status;
mod mirror_verify;
pub mod mqtt;
mod mqtt_actions;
pub mod mqtt_resend;
mod mqtt_topics;
pub mod names;
pub mod produce;
mod recover;
pub mod schema;
pub mod segment;
pub mod site;
pub mod tier;
pub mod time;
pub mod tls;
pub mod tools;
pub mod topic;
pub mod transform;
pub mod user;

use daemon_console::{fit, interrupt, output, progress, secret};

use self::client::path_parser;
pub use self::list::{ClientCommand, EXIT_USAGE, exit_code};
