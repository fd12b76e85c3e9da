//! A term begins with every start of the only node that has a log.

use storage_journal::options::LogConfig;
use storage_segments::testing::MemoryDisk;

use crate::engine::tests::segments::small_ring;
use crate::engine::tests::{Harness, append, batch, key, read_all, start_term};

#[test]
fn starts_without_records_leave_one_side_entry() {
    let disk = MemoryDisk::new();
    let mut stored = Vec::new();
    for term in 1..=200 {
        let mut harness = Harness::open(&disk, small_ring());
        let engine = harness.engine.clone();
        let logs = [1, 2].map(|number| {
            let name = format!("topic{number}");
            let log = engine.create_log(key(number), &name, LogConfig::default());
            log.remove_empty_terms();
            start_term(&log, term);
            log
        });
        if term == 1 {
            append(&logs[1], batch(1, 100, 1));
            stored = read_all(&mut harness, &logs[1], 0);
        }
        harness.settle();
        for (log, entries_max) in logs.iter().zip([1, 2]) {
            assert_eq!(harness.persisted(log.slot()), log.next_index() - 1);
            let entries = log.with_side_table(|side| side.entries().len());
            assert!(entries <= entries_max, "{entries} after {term} starts");
            assert_eq!(
                log.end_offset_of_term(term),
                Some((term, log.log_end_offset()))
            );
        }
        assert_eq!(read_all(&mut harness, &logs[1], 0), stored);
        match term % 3 {
            0 => harness.run(engine.shutdown()).unwrap(),
            1 => harness.run(engine.shared.checkpoint(false)).unwrap(),
            _ => {}
        }
        disk.lose_power();
    }
}
