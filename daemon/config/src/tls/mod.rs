//! The contents of TLS files.
//!
//! [`identity`] reads a certificate with its key, [`revocation`] the lists of a listener, and
//! [`server`] puts both together. [`file_set`] says which files belong together and when their
//! certificates expire.

pub mod ciphers;
pub mod cluster;
pub mod file_set;
pub(crate) mod identity;
pub mod revocation;
pub(crate) mod self_signed;
pub mod server;
pub mod validity;
