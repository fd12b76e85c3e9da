//! Readers that are opened while compaction replaces their segment.

use std::pin::pin;
use std::task::{Context, Waker};

use super::{SegmentError, append, world};
use crate::testing::batches::plain_batch;
use crate::testing::block_on;

#[test]
fn a_switch_fails_only_the_readers_that_began_before_its_end() {
    let world = world();
    let (store, directory) = (&world.store, &world.directory);
    let segment = world.create(0);
    append(&segment, &[plain_batch(0, 3, 100, 1_000)]);
    let closed = block_on(segment.roll()).unwrap();
    store.forget(directory, 0);

    world.disk.hold_next_read();
    let mut earlier = pin!(store.reader(directory, &closed));
    let mut context = Context::from_waker(Waker::noop());
    assert!(earlier.as_mut().poll(&mut context).is_pending());
    drop(block_on(store.begin_switch(directory, &[closed])));

    assert!(block_on(store.reader(directory, &closed)).is_ok());
    assert!(world.disk.release_read());
    assert!(matches!(block_on(earlier), Err(SegmentError::Replaced)));
}
