//! Recovery of a single node after damage: each kind of lost entry, and the second copies.

use bytes::Bytes;
use kafka_lite::producer::without_aborted;
use storage_journal::options::{LogConfig, OnCorruption, Options};
use storage_segments::disk::Disk;
use storage_segments::planted::{Bug, assert_found};
use storage_segments::testing::batches::headers;
use storage_segments::testing::{MemoryDisk, block_on};

use crate::engine::tests::compaction::{compact, keyed};
use crate::engine::tests::segments::small_ring;
use crate::engine::tests::transactions::{marker, transactional};
use crate::engine::tests::{Harness, TestClock, TestLog, append, batch, key, new_log, start_term};
use crate::{OpenError, join_parts, prepare_shards};

const RING: &str = "journal/shard-000/ring-0000.journal";
const CHECKPOINT: &str = "journal/shard-000/checkpoint";
const HEAD: &str = "heads/shard-000";
const SEGMENT: &str = "logs/topic1-0~01010101/00000000000000000000.log";

fn options() -> Options {
    Options {
        on_corruption: OnCorruption::Continue,
        ..halting()
    }
}

/// As earlier releases.
fn halting() -> Options {
    Options {
        keeps_head: true,
        ..small_ring()
    }
}

struct Node {
    disk: MemoryDisk,
    harness: Harness,
    log: TestLog,
}

impl Node {
    fn new() -> Self {
        let disk = MemoryDisk::new();
        prepare(&disk, 1).unwrap();
        let mut harness = Harness::open(&disk, options());
        let log = new_log(&harness, 1);
        harness.settle();
        Self { disk, harness, log }
    }

    /// Appends each batch in a commit of its own, and lets the head follow.
    fn write(&mut self, batches: impl IntoIterator<Item = Bytes>) {
        for bytes in batches {
            append(&self.log, bytes);
            self.harness.settle();
        }
        self.harness.settle();
        self.harness.advance();
    }

    /// Destroys the commits that `action` writes.
    fn losing(&mut self, action: impl FnOnce(&mut Self)) {
        let position = |node: &Self| {
            let (_, at) = node
                .harness
                .engine
                .shared
                .journal
                .with_ring(|ring| ring.position());
            at
        };
        let start = position(self);
        action(self);
        self.write([]);
        let mut buffer = storage_segments::aligned_buffer::AlignedBuffer::with_capacity(1 << 16);
        buffer.extend_from_slice(&vec![
            0xa5;
            usize::try_from(position(self) - start).unwrap()
        ]);
        let file = block_on(self.disk.open(RING, storage_journal::journal::RING_MODE)).unwrap();
        block_on(self.disk.write(&file, start, buffer)).0.unwrap();
    }

    fn commit_something_else(&mut self) {
        let engine = self.harness.engine.clone();
        self.harness.run(engine.journal_cursor(b"k", b"v")).unwrap();
    }

    fn stop(&mut self) {
        let engine = self.harness.engine.clone();
        self.harness.run(engine.shutdown()).unwrap();
    }

    fn start(&mut self, options: Options) {
        self.harness = Harness::open(&self.disk, options);
        self.log = self.harness.engine.log(key(1)).unwrap();
        self.harness.settle();
    }

    fn flip(&self, path: &str, at: usize) {
        let mut bytes = self.disk.content(path).unwrap();
        bytes[at] ^= 2;
        self.disk.set_content(path, &bytes);
    }

    /// The base offsets of the batches that a reader of committed records gets.
    fn visible(&mut self) -> Vec<i64> {
        assert_eq!(self.log.failure(), None);
        let (mut found, mut next, end) = (
            Vec::new(),
            self.log.log_start_offset(),
            self.log.log_end_offset(),
        );
        while next < end {
            let pieces = self
                .harness
                .run(self.log.read(next, end, 1 << 20, true))
                .unwrap();
            let aborted = self.harness.run(self.log.aborted_in(&pieces)).unwrap();
            let read = headers(&without_aborted(join_parts(pieces), &aborted).concat());
            next = read.last().unwrap().1.next_offset();
            let with_records = read.iter().filter(|(_, header)| header.records_count > 0);
            found.extend(with_records.map(|(_, header)| header.base_offset));
        }
        found
    }

    fn lost(&self) -> Vec<i64> {
        self.log.lost_ranges().into_iter().flatten().collect()
    }
}

fn prepare(disk: &MemoryDisk, shards: u32) -> Result<(), OpenError> {
    block_on(prepare_shards(
        disk,
        &TestClock::default(),
        &options(),
        shards,
    ))
}

fn small() -> Bytes {
    batch(1, 10, 7)
}

fn large() -> Bytes {
    batch(1, 70_000, 7)
}

#[test]
fn a_lost_commit_with_the_last_records_of_a_log_costs_exactly_those() {
    let mut node = Node::new();
    new_log(&node.harness, 2);
    node.write([small()]);
    node.losing(|node| node.write([small(), small()]));
    node.commit_something_else();
    for _ in 0..2 {
        node.start(options());
        let end = node.log.log_end_offset();
        assert!(end == 3, "[reuse] ends at {end}");
        assert_eq!((node.visible(), node.lost()), (vec![0], vec![1, 2]));
        assert_eq!(node.harness.engine.losses().len(), 1);
    }
    assert!(
        node.disk
            .paths()
            .iter()
            .any(|path| path.starts_with("damaged/"))
    );
}

#[test]
fn offsets_that_are_skipped_as_a_precaution_count_as_few_records() {
    let mut node = Node::new();
    node.write([small(), small()]);
    node.losing(|node| node.write([small()]));
    node.start(options());
    let end = node.log.log_end_offset();
    assert_eq!(end, 3 + storage_segments::limits::UNRECORDED_OFFSETS);
    let engine = node.harness.engine.clone();
    let mut losses = node.harness.run(engine.wait_for_unlisted_losses());
    losses.sort_by_key(|loss| loss.offsets.start);
    let listed = Vec::from_iter(losses.into_iter().map(|loss| (loss.offsets, loss.records)));
    // A flash page holds 32 such commits.
    assert_eq!(listed, [(2..3, 1), (3..end, 32)]);
    assert_eq!(engine.losses()[0].count, 33);
}

#[test]
fn a_reuse_of_lost_offsets_is_found() {
    let test = a_lost_commit_with_the_last_records_of_a_log_costs_exactly_those;
    assert_found(Bug::LostEndReused, "[reuse]", test);
}

#[test]
fn a_lost_abort_marker_shows_no_aborted_record() {
    let mut node = Node::new();
    node.write([transactional(9, 1, 10)]);
    node.losing(|node| node.write([marker(9, false)]));
    node.write([transactional(9, 2, 10), marker(9, true)]);
    for _ in 0..2 {
        node.start(options());
        let visible = node.visible();
        assert!(visible == [2], "[aborted record] {visible:?}");
        assert_eq!(node.log.last_stable_offset(4), 4);
    }
}

#[test]
fn a_transaction_that_outlives_its_lost_marker_is_found() {
    assert_found(
        Bug::LostAbortIgnored,
        "[aborted record]",
        a_lost_abort_marker_shows_no_aborted_record,
    );
}

#[test]
fn a_lost_creation_deletion_term_and_log_start_cost_no_record() {
    let mut node = Node::new();
    new_log(&node.harness, 3);
    node.write([small(), small()]);
    let engine = node.harness.engine.clone();
    node.losing(|node| {
        new_log(&node.harness, 2);
        start_term(&node.log, 2);
        node.harness.run(engine.delete_log(key(3))).unwrap();
        node.harness.run(node.log.set_log_start_offset(1)).unwrap();
    });
    append(&engine.log(key(2)).unwrap(), small());
    node.write([large(), small()]);
    node.start(options());
    assert_eq!(node.harness.engine.keys(), [key(1), key(2)]);
    assert_eq!(node.visible(), [1, 2, 3]);
    assert_eq!(node.log.end_offset_of_term(1), Some((1, 2)));
    node.log = node.harness.engine.log(key(2)).unwrap();
    assert_eq!(
        (node.visible(), node.harness.engine.losses()),
        (vec![0], vec![])
    );
}

#[test]
fn after_a_start_on_a_full_disk_lost_entries_no_longer_depend_on_the_head() {
    let mut node = Node::new();
    new_log(&node.harness, 3);
    node.write([small(), small()]);
    let engine = node.harness.engine.clone();
    node.losing(|node| {
        new_log(&node.harness, 2);
        append(&new_log(&node.harness, 4), small());
        node.harness.run(engine.delete_log(key(3))).unwrap();
        node.harness.run(node.log.set_log_start_offset(1)).unwrap();
    });
    append(&engine.log(key(2)).unwrap(), small());
    node.write([small()]);
    node.disk.set_capacity(0);
    for _ in 0..3 {
        node.start(options());
        let keys = node.harness.engine.keys();
        assert!(keys == [key(1), key(2), key(4)], "[reuse] {keys:?}");
        assert_eq!(node.visible(), [1, 2]);
        node.log = node.harness.engine.log(key(2)).unwrap();
        assert_eq!(node.visible(), [0]);
        node.log = node.harness.engine.log(key(4)).unwrap();
        assert_eq!((node.log.log_end_offset(), node.lost()), (1, vec![0]));
        node.disk.set_content(HEAD, &[0xa5; 512]);
    }
}

#[test]
fn lost_entries_that_are_not_repeated_are_found() {
    let test = after_a_start_on_a_full_disk_lost_entries_no_longer_depend_on_the_head;
    assert_found(Bug::LostEntriesNotRepeated, "[reuse]", test);
}

#[test]
fn a_new_log_does_not_inherit_the_entries_of_one_without_a_name() {
    let mut node = Node::new();
    node.losing(|node| node.log = new_log(&node.harness, 2));
    node.write([small()]);
    node.flip(HEAD, 0);
    node.disk.set_capacity(0);
    node.start(options());
    node.harness
        .engine
        .create_log(key(3), "topic3", LogConfig::default());
    node.write([]);
    node.start(options());
    assert_eq!(node.harness.engine.log(key(3)).unwrap().log_end_offset(), 0);
}

#[test]
fn a_log_whose_creation_and_head_are_lost_starts_anew_and_its_files_are_kept() {
    let mut node = Node::new();
    node.losing(|node| node.log = new_log(&node.harness, 2));
    node.write([large(), small()]);
    node.flip(HEAD, 0);
    node.start(options());
    node.log = new_log(&node.harness, 2);
    node.write([small()]);
    assert_eq!(node.visible(), [0]);
    assert!(
        node.disk
            .paths()
            .iter()
            .any(|path| path.starts_with("damaged/logs/topic2"))
    );
}

/// A checkpointed log with four closed segments, of which compaction empties the first.
fn compactable() -> Node {
    let mut node = Node::new();
    for (first_key, seed) in [(0, 1), (2, 2), (0, 3), (4, 4)] {
        node.write([keyed(first_key, seed, 100)]);
        node.harness.run(node.log.roll()).unwrap();
    }
    node.write([keyed(6, 5, 100)]);
    node.stop();
    node.start(options());
    node
}

#[test]
fn a_compaction_whose_entry_is_lost_costs_no_record() {
    let mut node = compactable();
    node.losing(|node| assert!(compact(&mut node.harness, &node.log).unwrap() > 0));
    node.commit_something_else();
    node.start(options());
    assert_eq!((node.visible(), node.lost()), (vec![2, 4, 6, 8], vec![]));
}

#[test]
fn a_damaged_output_of_an_interrupted_compaction_loses_nothing_unreported() {
    let mut interrupted = 0;
    for (stop, kind) in (0..30).flat_map(|stop| (0..4).map(move |kind| (stop, kind))) {
        let mut node = compactable();
        node.disk.stop_after(Some(stop));
        drop(compact(&mut node.harness, &node.log));
        node.disk.stop_after(None);
        let path = format!("{SEGMENT}.swap");
        match (node.disk.content(&path), kind) {
            (None, _) => continue,
            (_, 0) => node.flip(&path, 16),
            (_, 1) => node.flip(&path, 5),
            (Some(bytes), 2) => node.disk.set_content(&path, &bytes[..300]),
            _ => block_on(node.disk.remove(&path)).unwrap(),
        }
        interrupted += 1;
        node.start(options());
        let accounted = [node.visible(), node.lost()].concat();
        assert!(
            [2, 4, 6, 8].iter().all(|one| accounted.contains(one)),
            "{stop} {kind}: {accounted:?}"
        );
    }
    assert!(interrupted > 8, "{interrupted}");
}

#[test]
fn a_damaged_packed_file_that_no_checkpoint_lists_halts_nothing() {
    for kept_bytes in [0, 10, 100, 200] {
        let mut node = Node::new();
        node.write(vec![large(); 6]);
        node.harness.run(node.log.roll()).unwrap();
        node.harness
            .run(node.log.pack(node.log.segments().closed[0]))
            .unwrap();
        node.write([small()]);
        let path = SEGMENT.replace(".log", ".pack");
        node.disk
            .set_content(&path, &node.disk.content(&path).unwrap()[..kept_bytes]);
        node.start(options());
        let mut accounted = [node.visible(), node.lost()].concat();
        accounted.sort_unstable();
        assert_eq!(accounted, [0, 1, 2, 3, 4, 5, 6], "{kept_bytes}");
        assert!(!node.lost().contains(&6));
    }
}

#[test]
fn a_log_that_was_left_halted_comes_back() {
    let mut node = Node::new();
    node.write([large(), large(), large(), small()]);
    node.flip(SEGMENT, 100_000);
    node.start(halting());
    assert!(node.log.failure().is_some());
    node.stop();
    node.start(options());
    node.write([small()]);
    assert_eq!((node.visible(), node.lost()), (vec![0, 2, 3, 4], vec![1]));
}

#[test]
fn a_torn_write_is_no_loss_and_a_flipped_bit_in_the_last_write_is_no_torn_write() {
    for (path, last, is_torn, end, lost) in [
        (RING, batch(1, 2_000, 7), true, 1, vec![]),
        (RING, batch(1, 2_000, 7), false, 2, vec![]),
        (SEGMENT, large(), true, 1, vec![]),
        (SEGMENT, large(), false, 2, vec![1]),
        (SEGMENT, batch(2, 40_000, 0), false, 3, vec![1, 2]),
    ] {
        let mut node = Node::new();
        node.write([large()]);
        let head = node.disk.content(HEAD).unwrap();
        node.write([last]);
        node.disk.set_content(HEAD, &head);
        let mut bytes = node.disk.content(path).unwrap();
        let at = (bytes.iter().rposition(|byte| *byte != 0).unwrap() & !511) - 512;
        match is_torn {
            true => bytes[at..at + 512].fill(0),
            false => bytes[at] ^= 1,
        }
        node.disk.set_content(path, &bytes);
        node.start(options());
        assert_eq!(
            (node.log.log_end_offset(), node.lost()),
            (end, lost),
            "{path}"
        );
    }
}

#[test]
fn a_start_or_the_scrub_restores_either_copy_from_the_other() {
    let mut node = Node::new();
    node.write([small()]);
    for path in [
        CHECKPOINT,
        "journal/shard-000/checkpoint.tmp",
        "journal/layout",
        "journal/layout.tmp",
    ] {
        for at in [0, 8, 10, 12, 16, 24] {
            node.stop();
            let sound = node.disk.content(path);
            node.flip(path, at);
            prepare(&node.disk, 1).unwrap();
            node.start(Options {
                is_cluster_member: at == 8,
                ..options()
            });
            let engine = node.harness.engine.clone();
            assert_eq!(
                (&node.disk.content(path), engine.repair_count()),
                (&sound, 1)
            );
            node.flip(path, at);
            assert_eq!(
                node.harness
                    .run(engine.scrub_journal())
                    .unwrap()
                    .unwrap()
                    .file,
                path
            );
            assert_eq!((node.disk.content(path), node.visible()), (sound, vec![0]));
        }
    }
}

#[test]
fn a_stale_copy_is_never_used() {
    let mut node = Node::new();
    node.stop();
    let copy = format!("{CHECKPOINT}.tmp");
    let stale = node.disk.content(&copy).unwrap();
    node.start(halting());
    node.write([small()]);
    node.stop();
    assert_eq!(node.disk.content(&copy), None);
    node.disk.set_content(&copy, &stale);
    node.flip(CHECKPOINT, 30);
    assert!(matches!(
        Harness::try_open(&node.disk, options()),
        Err(OpenError::Damaged(_))
    ));
}

#[test]
fn an_interrupted_redistribution_survives_a_damaged_or_missing_manifest() {
    const MANIFEST: &str = "journal/redistribution";
    for (stop, is_missing) in (0..).flat_map(|stop| [(stop, false), (stop, true)]) {
        let mut node = Node::new();
        node.log = node
            .harness
            .engine
            .create_log_of(1, key(2), "topic2", LogConfig::default());
        node.write([small()]);
        node.disk.stop_after(Some(stop));
        if prepare(&node.disk, 2).is_ok() {
            return assert!(stop > 20);
        }
        node.disk.lose_power();
        match node.disk.content(MANIFEST) {
            Some(_) if is_missing => block_on(node.disk.remove(MANIFEST)).unwrap(),
            Some(_) => node.flip(MANIFEST, 30),
            None => {}
        }
        prepare(&node.disk, 2).unwrap();
        let second = Harness::open(
            &node.disk,
            Options {
                shard: 1,
                ..options()
            },
        );
        assert_eq!(second.recovered[0].log_end_offset, 1, "{stop}");
    }
}

#[test]
fn a_flipped_bit_needs_no_free_space() {
    for (path, value_bytes, visible) in [
        (SEGMENT, 70_000, &[0, 2, 3][..]),
        (RING, 100, &[0, 1, 2, 3]),
    ] {
        let mut node = Node::new();
        node.write((1..5).map(|seed| batch(1, value_bytes, seed)));
        let content = node.disk.content(path).unwrap();
        node.flip(
            path,
            content.windows(50).position(|one| one == [2; 50]).unwrap() + 9,
        );
        let lengths = node
            .disk
            .paths()
            .into_iter()
            .map(|one| node.disk.content(&one).unwrap().len() as u64);
        node.disk.set_capacity(lengths.sum());
        for _start in 0..2 {
            node.start(options());
            assert_eq!(node.visible(), visible);
            assert_eq!(node.lost().len(), 4 - visible.len());
        }
    }
}
