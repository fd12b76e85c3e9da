//! Writers whose batches carry a fence, as those of MQTT's home do.
//!
//! A new home commits a fence, and then searches the log below the high watermark for the messages
//! of its predecessors. None of those may be committed above it, or QoS 2 would store one twice.

use std::rc::Rc;

use cluster::Outcome;
use kafka_lite::record_batch::{BatchBuilder, BatchOptions};

use crate::cluster::append::Batch;
use crate::cluster::node::Hosted;
use crate::cluster::scenario::DATA_PARTITIONS;
use crate::cluster::world::World;

pub(crate) fn start(world: &Rc<World>) {
    for partition in 0..DATA_PARTITIONS {
        world.spawn(|world| run(world, partition));
    }
}

/// The current home and its predecessors, which have not noticed that they were replaced.
async fn run(world: Rc<World>, partition: usize) {
    let mut current: u64 = 0;
    loop {
        world.sleep(world.between_ms(20, 600)).await;
        let leaders = world.leaders_of(partition);
        if !world.is_loaded.get() || leaders.is_empty() {
            continue;
        }
        let hosted = world.choose(&leaders).clone();
        let executor = world.nodes[hosted.node].executor();
        if world.happens(20) {
            // The same fence again is a retry, which may reach another leader.
            current += u64::from(world.happens(70));
            executor.spawn(raise(world.clone(), hosted, current));
        } else {
            let fence = current.saturating_sub(*world.choose(&[0, 0, 1, 1, 2]));
            executor.spawn(write(world.clone(), hosted, fence));
        }
    }
}

async fn raise(world: Rc<World>, hosted: Rc<Hosted>, fence: u64) {
    let Ok(index) = hosted.replica.raise_fence(fence) else {
        return;
    };
    if hosted.outcome(index).await == Outcome::Committed {
        let end = hosted.replica.high_watermark();
        world.report("fences", (&hosted, fence, end));
        world.models[hosted.partition]
            .borrow_mut()
            .handle_fenced(fence, end);
    }
}

async fn write(world: Rc<World>, hosted: Rc<Hosted>, fence: u64) {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let key = [u8::try_from(world.between(0, 3)).unwrap()];
    let added = builder.append(1_000, Some(&key), Some(&fence.to_be_bytes()), &[]);
    added.unwrap();
    let batch = Batch {
        fence: Some(fence),
        ..Batch::decode(builder.finish().unwrap().into())
    };
    if let Ok((_, Outcome::Committed)) = hosted.commit(&world, batch, None).await {
        world.count("committed batches with a fence");
    }
}
