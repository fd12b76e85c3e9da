//! One client: its connection, its packets, and the messages that are sent to it.

pub(crate) mod access;
pub(crate) mod connection;
pub(crate) mod deliver;
pub(crate) mod login;
pub(crate) mod member;
pub(crate) mod open;
pub(crate) mod owed;
pub(crate) mod publish;
pub(crate) mod reader;
pub(crate) mod registry;
pub(crate) mod sender;
pub(crate) mod subscribe;
pub(crate) mod sys;
pub(crate) mod timers;
pub(crate) mod users;
pub(crate) mod wills;
