//! Who a client is, what it may do, how fast, and what is recorded about it.
//!
//! What it is        the rules of logins ([`admission`], [`user`], [`sasl`], [`penalty`]), of
//!                   access ([`proof`], [`acl`], [`access`]), of [`quota`]s and of the [`audit`]
//!                   trail, and their application to the Kafka API ([`kafka`]).
//! What it is not    TLS, sockets, threads or storage. Users, ACLs and quotas are entries of the
//!                   catalog, which replicates them.
//! Invariants        1. whatever is not allowed is denied.
//!                   2. no password, key or salt is in a `Debug` output, an error or a record.
//! Source            docs/reference/security.md, docs/formats/security.md.

#![forbid(unsafe_code)]

pub mod access;
pub mod acl;
pub mod admission;
pub mod advice;
pub mod audit;
pub mod certificate;
pub mod crl;
pub mod ec_key;
pub mod imported;
pub mod kafka;
pub mod limits;
pub mod mosquitto;
pub mod partition_quota;
pub mod penalty;
pub mod principal;
pub mod proof;
pub mod quota;
pub mod refused_logins;
pub mod remembered;
pub mod revocation;
pub mod sasl;
pub mod throttled_time;
pub mod user;
