//! Keeps records that may be aborted from influencing a transform on ingest.
//!
//! Such a module sees a transaction's records before its outcome. If a deadband filter remembered
//! an aborted reading, it would drop the same reading when it is sent again.
//!
//! Invariant         what a module has seen of a transaction affects only that transaction, until
//!                   it is known to be committed. In doubt the module's state is reset.

use std::cell::Cell;
use std::rc::{Rc, Weak};

use daemon_node::partition::Partition;
use kafka_lite::record_batch::BatchHeader;

/// The last batch that a module has seen, if it belongs to a transaction.
pub(super) struct Undecided {
    partition: Weak<Partition>,
    /// Producer id and epoch.
    producer: (i64, i16),
    /// Its base offset, once it is stored.
    pub(super) offset: Cell<Option<i64>>,
}

fn transaction_of(batch: &[u8]) -> Option<(i64, i16)> {
    let header = BatchHeader::decode(batch).ok()?;
    let producer = header.producer().filter(|_| header.is_transactional())?;
    Some((producer.id, producer.epoch))
}

impl Undecided {
    /// `None` for a batch outside a transaction.
    pub(super) fn of(partition: &Rc<Partition>, batch: &[u8]) -> Option<Rc<Self>> {
        Some(Rc::new(Self {
            producer: transaction_of(batch)?,
            partition: Rc::downgrade(partition),
            offset: Cell::new(None),
        }))
    }

    /// Whether it is committed, or `next` continues its transaction.
    pub(super) async fn may_affect(&self, next: &[u8]) -> bool {
        let Some(partition) = self.partition.upgrade() else {
            return false;
        };
        let (producer_id, _) = self.producer;
        let is_same_producer = transaction_of(next) == Some(self.producer);
        match self.offset.get() {
            None => is_same_producer,
            Some(offset) if offset >= partition.last_stable_offset() => {
                is_same_producer && partition.open_transaction(producer_id).is_some()
            }
            Some(offset) => {
                let found = partition.aborted_at(offset);
                (found.await)
                    .is_ok_and(|aborted| aborted.iter().all(|one| one.producer_id != producer_id))
            }
        }
    }
}
