//! A course of events that random runs meet about once in a thousand seeds.

use std::rc::Rc;

use bytes::Bytes;
use kafka_lite::record_batch::{BatchBuilder, BatchOptions, BatchProducer};
use storage::{Engine, Entry};
use storage_journal::side_table::SideKind;
use test_sim::disk::{Faults, SimDisk};
use test_sim::executor::Executor;

use crate::cluster::audit::IgnoredEvents;
use crate::cluster::node::SimLog;
use crate::cluster::scenario::{Scenario, log_config, log_key};

const CHECKPOINT: &str = "journal/shard-000/checkpoint";

async fn open(disk: SimDisk, executor: Executor) -> SimLog {
    let options = Scenario::new(0).storage_options();
    let opened = Engine::open(disk, executor.clone(), options, Rc::new(IgnoredEvents));
    let opened = opened.await.unwrap();
    for worker in opened.workers {
        executor.spawn(worker);
    }
    opened.engine.create_log(log_key(0), "sim", log_config())
}

async fn append(log: &SimLog, base_sequence: i32) {
    let mut builder = BatchBuilder::new(BatchOptions {
        producer: Some(BatchProducer {
            id: 7,
            epoch: 0,
            base_sequence,
        }),
        ..BatchOptions::default()
    });
    builder.append(1_000, None, Some(b"value"), &[]).unwrap();
    let entry = Entry::Batch {
        bytes: builder.finish().unwrap().into(),
        first_index: log.next_index(),
        term: 1,
    };
    log.append(entry).unwrap();
    log.write_back().await.unwrap();
    log.note_commit_index(log.next_index() - 1);
}

#[test]
fn a_replica_remembers_a_producer_whose_batches_were_deleted_on_a_full_disk() {
    let executor = Executor::new(0);
    let disk = SimDisk::new(0, &executor, 512);
    let (device, process) = (disk.clone(), executor.clone());
    let first_run = async move {
        let log = open(device.clone(), process).await;
        let term_start = Entry::Side {
            index: 1,
            term: 1,
            kind: SideKind::TermStart,
            payload: Bytes::new(),
        };
        log.append(term_start).unwrap();
        append(&log, 0).await;
        log.set_log_start_offset(1).await.unwrap();
        append(&log, 1).await;
        let checkpoint = device.contents(CHECKPOINT).unwrap();
        device.inject(Faults {
            capacity_bytes: Some(0),
            ..Faults::default()
        });
        // The start moves even if its segment cannot be closed.
        let _removed = log.set_log_start_offset(2).await;
        assert_eq!(device.contents(CHECKPOINT), Some(checkpoint));
    };
    executor.block_on(first_run).unwrap();
    executor.clear();

    let executor = Executor::new(1);
    let disk = disk.flushed_copy(&executor);
    let log = executor.block_on(open(disk, executor.clone())).unwrap();
    executor.clear();
    assert_eq!(log.log_start_offset(), 2);
    let producers = log.describe_producers(0);
    let sequences: Vec<i32> = producers.iter().map(|one| one.last_sequence).collect();
    assert_eq!(sequences, [1]);
}
