//! A log that fills its append buffer again and again, beside logs that get little.

use storage_journal::options::Options;
use storage_segments::testing::MemoryDisk;

use crate::engine::tests::{Harness, TestLog, append, batch, key, new_log, read_all};

/// A megabyte for the first log, four times its buffer, and in between 4 KB for the second.
fn busy_and_quiet(harness: &mut Harness) -> [TestLog; 2] {
    let (busy, quiet) = (new_log(harness, 1), new_log(harness, 2));
    for round in 0..=u8::MAX {
        append(&busy, batch(1, 4_000, round));
        if round.is_multiple_of(8) {
            append(&quiet, batch(1, 50, round));
        }
        harness.settle();
    }
    [busy, quiet]
}

#[test]
fn it_is_written_without_the_others_and_without_a_checkpoint() {
    let options = Options::gateway(0);
    let mut harness = Harness::open(&MemoryDisk::new(), options.clone());
    let checkpoint_bytes = harness.engine.stats().checkpoint_bytes;
    let [busy, quiet] = busy_and_quiet(&mut harness);
    assert!(busy.segments().buffered_bytes <= options.log_buffer_bytes as u64);
    assert_eq!(quiet.segments().active, None);
    assert_eq!(harness.engine.stats().checkpoint_bytes, checkpoint_bytes);
}

#[test]
fn a_start_after_a_power_cut_finds_each_record_of_both_once() {
    let disk = MemoryDisk::new();
    let mut harness = Harness::open(&disk, Options::gateway(0));
    let before = busy_and_quiet(&mut harness).map(|log| read_all(&mut harness, &log, 0));
    disk.lose_power();
    let mut harness = Harness::open(&disk, Options::gateway(0));
    let logs = [1, 2].map(|number| harness.engine.log(key(number)).unwrap());
    assert_eq!(logs.map(|log| read_all(&mut harness, &log, 0)), before);
}

#[test]
fn the_others_do_not_keep_its_memory() {
    let mut harness = Harness::open(&MemoryDisk::new(), Options::gateway(0));
    let [_busy, quiet] = busy_and_quiet(&mut harness);
    let state = quiet.log.state.borrow();
    let addresses = || state.buffer.iter().map(|one| one.bytes.as_ptr().addr());
    assert_eq!(addresses().count(), 32);
    let spread_bytes = addresses().max().unwrap() - addresses().min().unwrap();
    assert!(
        spread_bytes < storage_segments::limits::APPEND_BLOCK_BYTES,
        "{spread_bytes}"
    );
}

#[test]
fn a_checkpoint_comes_before_a_start_would_hold_too_much_of_it() {
    let options = Options {
        append_buffer_bytes: 2 << 20,
        ..Options::gateway(0)
    };
    let mut harness = Harness::open(&MemoryDisk::new(), options);
    let checkpoint_bytes = harness.engine.stats().checkpoint_bytes;
    let [_busy, quiet] = busy_and_quiet(&mut harness);
    assert!(harness.engine.stats().checkpoint_bytes > checkpoint_bytes);
    assert_eq!(quiet.segments().active, None);
}

#[test]
fn tiny_batches_count_with_their_place_in_the_queue() {
    let mut harness = Harness::open(&MemoryDisk::new(), Options::gateway(0));
    let log = new_log(&harness, 1);
    for round in 0..100 {
        append(&log, batch(1, 1, round));
    }
    assert_eq!(harness.engine.stats().append_buffer_bytes, 25_600);
    harness.run(log.shared.write_back_to(u64::MAX)).unwrap();
    assert_eq!(harness.engine.stats().append_buffer_bytes, 0);
}
