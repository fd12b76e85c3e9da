//! Modules that misbehave are stopped, counted and replaced, and their neighbours are not affected.

use std::time::Duration;

use kafka_lite::record_batch::{BatchProducer, set_producer};
use transform::limits::{ATTEMPTS_MAX, LOG_BYTES_MAX};
use transform::{
    FailureKind, MemoryPool, Pass, PassError, PassOptions, Place, Progress, Turn, Unavailable,
};

use crate::rig::{COPY, batch, finish, outputs, pass, processor, processor_in, source, when};

/// Prints `oh<ESC>no` to standard error.
const PRINT: &str =
    "(drop (call $print (i32.const 2) (i32.const 528) (i32.const 1) (i32.const 0)))";

#[test]
fn a_record_that_keeps_failing_is_rejected_without_its_outputs() {
    let grow = "(loop $more (br_if $more (i32.ne (memory.grow (i32.const 1)) (i32.const -1))))";
    let wild = |call: &str| format!("(drop (call {call}))");
    // A value of 60,000 bytes, written again and again.
    let flood = "(i32.store (i32.const 1024) (i32.const 0x07a9c001))
        (loop $more (drop (call $write (i32.const 1024) (i32.const 60005))) (br $more))";
    for (body, kind) in [
        ("unreachable".to_owned(), FailureKind::Trap),
        ("(drop (i32.load (i32.const -1)))".into(), FailureKind::Trap),
        ("(call $exit (i32.const 0))".into(), FailureKind::Trap),
        ("return".into(), FailureKind::Trap),
        ("(loop $ever (br $ever))".into(), FailureKind::Timeout),
        // No loop, so only the host can interrupt it.
        (
            wild("$random (i32.const 4096) (i32.const 4096)").repeat(20),
            FailureKind::Timeout,
        ),
        (format!("{grow} unreachable"), FailureKind::Memory),
        ("(call $recurse)".into(), FailureKind::Stack),
        (flood.into(), FailureKind::Output),
        (
            wild("$write (i32.const -8) (i32.const 16)"),
            FailureKind::Interface,
        ),
        (
            wild("$write (i32.const 1024) (i32.const 2)"),
            FailureKind::Interface,
        ),
        (
            wild("$random (i32.const 65535) (i32.const -1)"),
            FailureKind::Interface,
        ),
    ] {
        let text = source(&(COPY.to_owned() + &when('!', &body)));
        let mut processor = processor_in(&MemoryPool::new(1 << 20), Place::Topic, &text);
        let pass = pass(&mut processor, &["a", "!", "b"]);
        assert_eq!(outputs(&pass), ["0:a", "2:b"], "{body}");
        let rejected = pass.rejections();
        let rejected = rejected.map(|one| (one.record.offset, one.record.value, one.failure.kind));
        assert_eq!(rejected.collect::<Vec<_>>(), [(1, Some(&b"!"[..]), kind)]);
        let expected = FailureKind::ALL.map(|one| u64::from(ATTEMPTS_MAX) * u64::from(one == kind));
        assert_eq!(processor.counters().failures, expected, "{body}");
    }
}

#[test]
fn a_failure_that_a_new_instance_does_not_repeat_rejects_nothing() {
    let second_fails = "(if (local.get $last) (then unreachable)) (local.set $last (i32.const 1))";
    let mut processor = processor(Place::Topic, &format!("{COPY} {second_fails}"));
    let pass = pass(&mut processor, &["a", "b", "c", "d", "e"]);
    assert_eq!(outputs(&pass), ["0:a", "1:b", "2:c", "3:d", "4:e"]);
    assert_eq!(processor.counters().failures[0], 4);
    assert_eq!(processor.counters().retried_records, 4);
}

#[test]
fn long_work_yields_and_an_abandoned_record_does_not_leak_into_the_next_pass() {
    let body = when('!', "(loop $ever (br $ever))") + COPY;
    let mut processor = processor(Place::Topic, &body);
    let mut abandoned = Pass::new(vec![batch(0, &["!"])], 0..1, PassOptions::default());
    let now = std::cell::Cell::new(Duration::ZERO);
    let clock = || now.replace(now.get() + Duration::from_micros(100));
    let turn = Turn {
        clock: &clock,
        wall_ms: 0,
    };
    for _ in 0..3 {
        assert_eq!(abandoned.run(&mut processor, turn), Ok(Progress::Yield));
    }
    assert!(now.get() < Duration::from_millis(1));
    assert_eq!(outputs(&pass(&mut processor, &["a"])), ["0:a"]);
    assert_eq!(processor.counters().failures, [0; 6]);
}

#[test]
fn the_log_is_bounded_and_a_failure_quotes_it_without_control_characters() {
    let body = format!("{PRINT} {}", when('!', "unreachable"));
    let mut processor = processor(Place::Topic, &body);
    let options = PassOptions {
        time: Duration::MAX,
        ..PassOptions::default()
    };
    let values = [vec!["a"; 2000], vec!["!"]].concat();
    let mut pass = Pass::new(vec![batch(0, &values)], 0..2001, options);
    finish(&mut pass, &mut processor).unwrap();
    let failure = pass.rejections().next().unwrap().failure.to_string();
    assert_eq!(failure, "the module panicked or aborted: oh no");
    let kept = processor.log().lines().count();
    assert!((100..LOG_BYTES_MAX >> 5).contains(&kept), "{kept}");
}

#[test]
fn an_empty_pool_rejects_no_record_and_everything_is_returned_to_it() {
    let pool = MemoryPool::new(300 << 10);
    let mut first = processor_in(&pool, Place::Topic, &source(COPY));
    let mut second = processor_in(&pool, Place::Topic, &source(COPY));
    pass(&mut first, &["a"]);
    let mut waiting = Pass::new(vec![batch(0, &["b"])], 0..1, PassOptions::default());
    let error = finish(&mut waiting, &mut second).unwrap_err();
    assert_eq!(error, PassError::Unavailable(Unavailable::Memory));
    assert_eq!((waiting.range(), waiting.rejections().count()), (0..0, 0));
    first.reset();
    assert_eq!(outputs(&pass(&mut second, &["b"])), ["0:b"]);
    drop((first, second));
    assert_eq!(pool.used_bytes(), 0);
}

#[test]
fn a_batch_of_garbage_is_rejected_and_a_corrupt_one_stops_the_pass() {
    let mut changed = batch(1, &["b", "c"]).to_vec();
    // The offset delta of the second record.
    let position = changed.len() - 5;
    changed[position] = 0;
    let run = |middle: &[u8]| {
        let pieces = vec![batch(0, &["a"]), middle.to_vec().into(), batch(3, &["d"])];
        let mut pass = Pass::new(pieces, 0..4, PassOptions::default());
        let result = finish(&mut pass, &mut processor(Place::Topic, COPY));
        (pass, result)
    };
    let (pass, result) = run(&changed);
    assert!(matches!(result, Err(PassError::Corrupt(_))));
    assert_eq!((outputs(&pass), pass.range()), (vec!["0:a".into()], 0..1));

    let producer = BatchProducer {
        id: 1,
        epoch: 0,
        base_sequence: 0,
    };
    // This makes the CRC right again.
    set_producer(&mut changed, producer).unwrap();
    let (pass, result) = run(&changed);
    result.unwrap();
    assert_eq!(outputs(&pass), ["0:a", "1:b", "3:d"]);
    let rejected = pass.rejections().next().unwrap().record;
    assert_eq!((rejected.offset, rejected.value), (2, Some(&changed[..])));
}
