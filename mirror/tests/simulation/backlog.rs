//! A compressible backlog fills a long link, within the limits of the link and of the centre.

use std::collections::BTreeSet;

use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::Compression;

use crate::centre::Faults;
use crate::world::{ClockKind, Weather, World};

const BATCH_BYTES: usize = 50_000;
const RECORDS: usize = 20_000;
/// The requests that those records need if each has [`BATCH_BYTES`] of them before compression.
const SMALL_REQUESTS: u64 = 80;

fn day_old_backlog(bytes_per_second: u64) -> World {
    let weather = Weather {
        latency_ms: 300,
        bytes_per_second,
        ..Weather::CALM
    };
    let mut world = World::new(1, 1, weather, |options| options.batch_bytes = BATCH_BYTES);
    world.set_clock(ClockKind::ALL[0]);
    world.write_old(86_400_000);
    for _ in 0..RECORDS.div_euclid(100) {
        world.append(0, 100);
    }
    world
}

/// Returns the number of Produce requests that the centre has handled.
fn drain(world: &mut World) -> u64 {
    world.finish(3_600_000);
    assert_eq!(world.judge(&BTreeSet::new()), RECORDS);
    world.centre.produced_requests
}

#[test]
fn old_records_go_in_batches_of_the_configured_size_after_compression() {
    let mut world = day_old_backlog(0);
    let requests = drain(&mut world);
    assert!(requests * 3 < SMALL_REQUESTS, "{requests}");
    assert!(world.kept_bytes_most <= 2 * BATCH_BYTES);
}

#[test]
fn a_slow_link_keeps_small_batches() {
    let requests = drain(&mut day_old_backlog(500));
    assert!(requests >= SMALL_REQUESTS, "{requests}");
}

#[test]
fn a_centre_with_a_lower_limit_is_not_offered_large_batches_again_and_again() {
    let mut control = day_old_backlog(0);
    drain(&mut control);
    let mut world = day_old_backlog(0);
    world.centre.request_bytes_max = 20_000;
    drain(&mut world);
    assert!(world.dead_letters.is_empty());
    assert!(world.wire_bytes < 3 * control.wire_bytes);
}

#[test]
fn a_batch_that_loses_its_codec_is_cut_before_it_is_sent() {
    let mut world = day_old_backlog(0);
    while world.centre.produced_requests < 10 {
        world.run_until(world.now_ms + 100);
    }
    for codec in [Compression::Zstd, Compression::Gzip] {
        let refused = &mut world.centre.refused_codecs;
        refused.insert(codec, ErrorCode::UnsupportedCompressionType);
    }
    drain(&mut world);
    assert!(world.kept_bytes_most <= 3 * BATCH_BYTES);
}

#[test]
fn the_next_transformed_batch_is_built_while_one_is_on_the_link() {
    let requests_after = |transform_ms| {
        let mut world = day_old_backlog(0);
        world.transform_ms = Some(transform_ms);
        world.read_bytes_max = 1 << 20;
        while world.centre.produced_requests < 3 {
            world.run_until(world.now_ms + 10);
        }
        world.run_until(world.now_ms + 8_000);
        let requests = world.centre.produced_requests;
        drain(&mut world);
        requests
    };
    assert!(requests_after(400) + 1 >= requests_after(0));
}

#[test]
fn a_transformed_backlog_arrives_once_through_storms() {
    for seed in crate::seeds(0..12) {
        println!("seed {seed}");
        let mut world = World::new(seed, 3, Weather::STORM, |options| {
            options.batch_bytes = 1_000;
            if seed % 2 == 0 {
                options.mapping = mirror::PartitionMapping::Key;
            }
        });
        world.transform_ms = Some(5);
        world.centre.faults = Faults::BAD_DAY;
        world.start_appends(150);
        world.run_until(12_000);
        world.finish(3_600_000);
        world.judge_once();
    }
}
