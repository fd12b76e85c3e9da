//! Four shards on one card: one has producers, and three compact.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use storage_segments::disk::Clock;
use storage_segments::shared_disk::SharedDisk;

use crate::commits::world::{Figures, MS, World};
use crate::commits::{CARD_FLUSH, closed_log, compact_scrub_and_copy};

/// What the producers see during the first seconds, and how long each compaction takes.
fn beside_compacting_shards(shares_disk: bool) -> (Figures, Vec<Duration>) {
    let busy = World::on_card(50, true);
    let idle = [1, 2, 3].map(|shard| busy.add_shard(shard));
    let disk = SharedDisk::default();
    for shard in idle.iter().chain([&busy]).filter(|_| shares_disk) {
        shard.engine.share_disk(&disk);
    }
    let logs: Vec<_> = (50..)
        .zip(idle)
        .map(|(partition, shard)| (closed_log(&shard, partition), shard))
        .collect();
    // Their journals finish zeroing.
    busy.executor.run_until(u64::MAX, || false);
    // The other shards use up the paced turns that their own commits have left them.
    for (log, _) in &logs {
        let log = log.clone();
        let idle_work = async move {
            for _ in 0..1000 {
                log.pace_background(1).await;
            }
        };
        busy.executor.block_on(idle_work).unwrap();
    }
    busy.start_open_loop(300, 200);
    busy.run(MS * 1000);
    let (started, times) = (busy.executor.now(), Rc::new(RefCell::new(Vec::new())));
    for (log, shard) in logs {
        let times = times.clone();
        busy.executor.spawn(async move {
            compact_scrub_and_copy(&shard, &log).await;
            times.borrow_mut().push(shard.executor.now() - started);
        });
    }
    let figures = busy.run(MS * 3000);
    busy.run(MS * 12_000);
    busy.end();
    (figures, times.take())
}

#[test]
fn shards_on_one_card_pace_each_other() {
    let [(shared, times), (alone, _)] = [true, false].map(beside_compacting_shards);
    println!("shared {shared:?}\ndone after {times:?}\nalone {alone:?}");
    assert!(shared.p99 < CARD_FLUSH * 14, "{shared:?}");
    assert!(alone.median > shared.median * 2, "{alone:?}, {shared:?}");
    // No shard is starved.
    assert_eq!(times.len(), 3, "{times:?}");
    assert!(times[2] < times[0] * 2, "{times:?}");
}
