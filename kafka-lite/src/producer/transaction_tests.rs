//! Tests of a partition's transactions: which batches and markers it takes, and their snapshot.

use super::*;
use crate::record_batch::{BatchBuilder, BatchHeader, BatchOptions, BatchProducer, ControlRecord};

const ID: i64 = 7;

fn header(epoch: i16, base_sequence: i32, is_transactional: bool) -> BatchHeader {
    let mut builder = BatchBuilder::new(BatchOptions {
        producer: Some(BatchProducer {
            id: ID,
            epoch,
            base_sequence,
        }),
        is_transactional,
        ..BatchOptions::default()
    });
    builder.append(0, None, Some(b"v"), &[]).unwrap();
    BatchHeader::decode(&builder.finish().unwrap()).unwrap()
}

fn write(table: &mut ProducerTable, offset: i64, epoch: i16, sequence: i32) {
    let header = header(epoch, sequence, true);
    table.record_transactional(&header, offset, None, 5);
    table.record(&header, offset, None, 5);
}

fn end(table: &mut ProducerTable, offset: i64, epoch: i16, is_commit: bool) {
    let control = ControlRecord {
        is_commit,
        coordinator_epoch: 4,
    };
    let batch = control.to_batch(ID, epoch, 0);
    assert_eq!(ControlRecord::decode(&batch), Some(control));
    let header = BatchHeader::decode(&batch).unwrap();
    table.record_transactional(&header, offset, Some(control), 5);
    table.record(&header, offset, None, 5);
}

/// An aborted transaction of epoch 1 at 0..=1, and an open one of epoch 2 at 2.
fn table() -> ProducerTable {
    let mut table = ProducerTable::new(ProducerTableOptions::default());
    write(&mut table, 0, 1, 0);
    end(&mut table, 1, 2, false);
    write(&mut table, 2, 2, 0);
    table
}

fn commit(epoch: i16, is_v2: bool) -> Marker {
    Marker {
        producer_id: ID,
        epoch,
        is_commit: true,
        coordinator_epoch: 4,
        decision_offset: Some(10),
        is_v2,
        term: None,
    }
}

#[test]
fn a_marker_has_kafkas_bytes() {
    let control = ControlRecord {
        is_commit: true,
        coordinator_epoch: 5,
    };
    let batch = control.to_batch(ID, 0, 0);
    assert_eq!(batch[21..23], [0, 0x30]);
    let record = [32, 0, 0, 0, 8, 0, 0, 0, 1, 12, 0, 0, 0, 0, 0, 5, 0];
    assert_eq!(batch[61..], record);
}

#[test]
fn an_open_transaction_admits_only_its_own_batches_and_never_expires() {
    let (mut table, late_ms) = (table(), i64::MAX);
    assert_eq!(table.expire(late_ms), 0);
    assert_eq!(table.evict_oldest(), None);
    let code = |epoch, sequence, is_transactional| match table
        .check(late_ms, &header(epoch, sequence, is_transactional))
    {
        ProducerCheck::Refuse(fault) => fault.error_code().code(),
        ProducerCheck::Append | ProducerCheck::Duplicate { .. } => 0,
    };
    let codes = [
        (2, 1, true),
        (2, 5, true),
        (1, 1, true),
        (2, 1, false),
        (3, 0, true),
    ];
    assert_eq!(
        codes.map(|one| code(one.0, one.1, one.2)),
        [0, 45, 47, 48, 51]
    );
}

#[test]
fn a_marker_ends_only_its_own_transaction() {
    let table = table();
    let written = |marker, offset: Option<i64>| {
        let grant = offset.map(|offset| Grant {
            offset,
            is_v2: false,
        });
        let checked = table.check_marker(&marker, grant).unwrap();
        checked.map(|control| control.is_commit)
    };
    assert_eq!(written(commit(2, false), Some(9)), Some(true));
    assert_eq!(written(commit(2, false), Some(10)), None, "granted later");
    assert_eq!(written(commit(3, true), Some(10)), Some(true));
    assert_eq!(written(commit(2, true), None), None, "the previous one's");
    assert_eq!(written(commit(1, false), None), None);
    assert_eq!(written(commit(4, true), None), Some(false), "an orphan");
    let deposed = Marker {
        coordinator_epoch: 3,
        ..commit(2, false)
    };
    let operator = Marker {
        decision_offset: None,
        ..commit(1, false)
    };
    let code = |marker| table.check_marker(&marker, None).unwrap_err().error_code();
    assert_eq!([code(deposed).code(), code(operator).code()], [52, 47]);
}

#[test]
fn a_truncated_marker_is_undone_and_written_again() {
    let mut table = table();
    end(&mut table, 3, 3, true);
    let stable = [1, 2, 3, 4].map(|high_watermark| table.last_stable_offset(high_watermark));
    assert_eq!(stable, [0, 2, 2, 4]);
    assert_eq!(table.check_marker(&commit(3, true), None), Ok(None));
    table.handle_truncated(3);
    assert_eq!(table.open_transaction(ID, 8).map(|one| one.age_ms), Some(3));
    assert!(
        table
            .check_marker(&commit(3, true), None)
            .unwrap()
            .is_some()
    );
    table.release_markers(2);
    table.handle_truncated(1);
    assert_eq!((table.last_stable_offset(1), table.aborted_count()), (0, 0));
}

#[test]
fn the_snapshot_has_version_2_only_while_there_are_transactions() {
    let mut table = table();
    let bytes = ProducerSnapshot::encode(&table, 3);
    assert_eq!(
        (bytes[5], bytes.len()),
        (2, 24 + 43 + 24 + 26 + 34 + 26 + 12)
    );
    let decoded = ProducerSnapshot::decode(&bytes, ProducerTableOptions::default());
    assert_eq!(decoded.unwrap().table, table);
    let beyond_its_end = ProducerSnapshot::encode(&table, 2);
    assert!(ProducerSnapshot::decode(&beyond_its_end, ProducerTableOptions::default()).is_err());
    end(&mut table, 3, 3, true);
    table.release_markers(4);
    table.expire(i64::MAX);
    table.prune_transactions(1);
    assert!(!table.is_empty());
    table.prune_transactions(2);
    assert_eq!(ProducerSnapshot::encode(&table, 4)[5], 1);
}

#[test]
fn headers_are_found_in_pieces_that_split_a_batch() {
    let control = ControlRecord {
        is_commit: false,
        coordinator_epoch: 0,
    };
    let all = bytes::Bytes::from([1, 2, 3].map(|id| control.to_batch(id, 0, 0)).concat());
    for split in 0..all.len() {
        let pieces = [all.slice(..split), all.slice(split..)];
        let ids: Vec<i64> = batch_headers(&pieces).map(|one| one.producer_id).collect();
        assert_eq!(ids, [1, 2, 3]);
    }
}

#[test]
fn only_a_producer_whose_marker_is_old_and_released_is_evicted_early() {
    let mut table = table();
    table.release_markers(2);
    assert_eq!(table.evict_ended(6), 0);
    end(&mut table, 3, 3, true);
    assert_eq!(table.evict_ended(6), 0);
    table.release_markers(4);
    assert_eq!([table.evict_ended(5), table.evict_ended(6)], [0, 1]);
    table.record(&header(3, 0, false), 4, None, 5);
    assert_eq!(table.evict_ended(6), 0);
}
