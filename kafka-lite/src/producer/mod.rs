//! Idempotent producers: duplicates and gaps are found before anything is appended.
//!
//! What it is        [`ProducerTable`], the memory of one partition about its producers and
//!                   their transactions, and [`ProducerIds`], ids out of durable blocks.
//! What it is not    the transaction coordinator. It is not durable by itself: it is rebuilt from
//!                   batches and a snapshot.
//! Invariants        see [`table`].
//! Source            Kafka 4.3 `ProducerAppendInfo`, `ProducerStateEntry`, `ProducerStateManager`;
//!                   KIP-98, KIP-360. docs/formats/producer-snapshot.md.
//! Reading order     [`ProducerTable::check`], [`ProducerTable::record`], then `snapshot`.

mod aborted;
mod ids;
mod marker;
mod replica;
mod snapshot;
pub mod table;
mod transactions;

#[cfg(test)]
mod tests;
#[cfg(test)]
mod transaction_tests;
mod watermark;

pub use aborted::{
    AbortSearch, AbortedSet, AbortedTransaction, aborted_among, batch_headers, without_aborted,
};
pub use ids::{ProducerIds, ProducerIdsExhausted};
pub use marker::{Grant, Marker};
pub use snapshot::{ProducerSnapshot, SnapshotError};
pub use table::{
    ProducerCheck, ProducerDescription, ProducerFault, ProducerTable, ProducerTableOptions,
    Truncation,
};
pub use transactions::OpenTransaction;
pub use watermark::Watermark;
