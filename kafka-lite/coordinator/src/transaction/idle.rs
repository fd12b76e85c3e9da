//! Transactional ids without an unfinished transaction, in about 35 bytes each.
//!
//! Flink takes a new id for every checkpoint, and each must be known for a week. They are kept in
//! sorted blocks, in which an id stores only what differs from the one before it.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeInclusive};

use kafka_lite::serialize::append_postcard;
use serde::{Deserialize, Serialize};

use super::request::Producer;
use super::state::{Partitions, Status, Transaction};

/// A larger block is split. Each access decodes one block.
const BLOCK_IDS_MAX: usize = 32;

/// The map's and the allocator's bytes for a block.
const BLOCK_OVERHEAD_BYTES: usize = 128;

/// A finished [`Transaction`], with the fields of its entry that outlast it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Idle {
    producer: Producer,
    previous: Option<Producer>,
    is_v2: bool,
    timeout_ms: i32,
    status: Status,
    start_timestamp_ms: i64,
    pub(super) update_timestamp_ms: i64,
    pub(super) offset: i64,
    pub(super) changed_ms: u64,
}

impl Idle {
    pub(super) fn new(stored: &Transaction, offset: i64, changed_ms: u64) -> Self {
        assert!(stored.is_finished(), "an idle id has no partitions");
        Self {
            producer: stored.producer,
            previous: stored.previous,
            is_v2: stored.is_v2,
            timeout_ms: stored.timeout_ms,
            status: stored.status,
            start_timestamp_ms: stored.start_timestamp_ms,
            update_timestamp_ms: stored.update_timestamp_ms,
            offset,
            changed_ms,
        }
    }

    pub(super) fn transaction(&self) -> Transaction {
        Transaction {
            producer: self.producer,
            previous: self.previous,
            is_v2: self.is_v2,
            timeout_ms: self.timeout_ms,
            status: self.status,
            partitions: Partitions::default(),
            decision: None,
            start_timestamp_ms: self.start_timestamp_ms,
            update_timestamp_ms: self.update_timestamp_ms,
        }
    }
}

type Row = (String, Idle);

struct Block {
    /// For each id in postcard: the length of the shared prefix, the rest, and the state.
    bytes: Box<[u8]>,
    producer_ids: RangeInclusive<i64>,
}

#[expect(clippy::expect_used, reason = "the bytes never leave memory")]
impl Block {
    fn new(rows: &[Row]) -> Self {
        let (mut bytes, mut previous) = (Vec::new(), "");
        for (id, state) in rows {
            let shared = id
                .chars()
                .zip(previous.chars())
                .take_while(|(one, other)| one == other);
            let shared: usize = shared.map(|(one, _)| one.len_utf8()).sum();
            let row = (shared, id.split_at(shared).1, state);
            bytes = append_postcard(bytes, &row);
            previous = id;
        }
        let ids = || rows.iter().map(|(_, state)| state.producer.id);
        Self {
            bytes: bytes.as_slice().into(),
            producer_ids: ids().min().unwrap_or(0)..=ids().max().unwrap_or(0),
        }
    }

    fn rows(&self) -> Vec<Row> {
        let (mut rows, mut id, mut bytes) = (Vec::new(), String::new(), &*self.bytes);
        while !bytes.is_empty() {
            let ((shared, rest, state), later): ((usize, &str, Idle), _) =
                postcard::take_from_bytes(bytes).expect("it was encoded above");
            id.truncate(shared);
            id.push_str(rest);
            rows.push((id.clone(), state));
            bytes = later;
        }
        rows
    }
}

/// A map from ids to their states.
pub(super) struct IdleIds {
    /// By their last id.
    blocks: BTreeMap<String, Block>,
    pub(super) count: usize,
    pub(super) memory_bytes: usize,
}

impl IdleIds {
    pub(super) const fn new() -> Self {
        Self {
            blocks: BTreeMap::new(),
            count: 0,
            memory_bytes: 0,
        }
    }

    pub(super) fn get(&self, id: &str) -> Option<Idle> {
        let mut rows = self.block_of(id)?.1.rows().into_iter();
        rows.find(|(one, _)| one == id).map(|(_, state)| state)
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = Row> {
        self.blocks.values().flat_map(Block::rows)
    }

    pub(super) fn id_of(&self, producer: Producer) -> Option<String> {
        let blocks = self
            .blocks
            .values()
            .filter(|one| one.producer_ids.contains(&producer.id));
        let mut rows = blocks.flat_map(Block::rows);
        rows.find(|(_, state)| state.producer == producer)
            .map(|(id, _)| id)
    }

    /// Adds an id that it does not have.
    pub(super) fn insert(&mut self, id: &str, state: Idle) {
        let mut rows = self.take_block(id);
        let index = rows.partition_point(|(one, _)| one.as_str() < id);
        assert!(
            rows.get(index).is_none_or(|(one, _)| one != id),
            "an id is in one table"
        );
        rows.insert(index, (id.to_owned(), state));
        self.put(&rows);
    }

    pub(super) fn remove(&mut self, id: &str) -> Option<Idle> {
        let state = self.get(id)?;
        let mut rows = self.take_block(id);
        rows.retain(|(one, _)| one != id);
        if rows.len() < BLOCK_IDS_MAX >> 2 && self.block_of(id).is_some() {
            rows.extend(self.take_block(id));
        }
        self.put(&rows);
        Some(state)
    }

    fn block_of(&self, id: &str) -> Option<(&String, &Block)> {
        self.blocks
            .range::<str, _>((Bound::Included(id), Bound::Unbounded))
            .next()
    }

    /// Removes the block to which an id belongs.
    fn take_block(&mut self, id: &str) -> Vec<Row> {
        let found = self.block_of(id).or_else(|| self.blocks.last_key_value());
        let key = found.map(|(key, _)| key.clone());
        let Some((key, block)) = key.and_then(|key| self.blocks.remove_entry(&key)) else {
            return Vec::new();
        };
        let rows = block.rows();
        self.count -= rows.len();
        self.memory_bytes -= BLOCK_OVERHEAD_BYTES + key.len() + block.bytes.len();
        rows
    }

    fn put(&mut self, rows: &[Row]) {
        if rows.len() > BLOCK_IDS_MAX {
            let (first, second) = rows.split_at(rows.len() >> 1);
            self.put(first);
            self.put(second);
        } else if let Some((key, _)) = rows.last() {
            let block = Block::new(rows);
            self.count += rows.len();
            self.memory_bytes += BLOCK_OVERHEAD_BYTES + key.len() + block.bytes.len();
            self.blocks.insert(key.clone(), block);
        }
    }
}
