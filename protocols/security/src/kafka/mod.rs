//! The rules applied to the Kafka API.
//!
//! Reading order     [`login`] (before the first request), [`gate`] (before every handler),
//!                   [`changes`] (what is audited), [`management`] (the APIs for ACLs, users and
//!                   quotas), [`publish`] (records that MQTT subscribers receive).

pub mod changes;
pub mod gate;
pub mod login;
pub mod management;
pub mod publish;
