//! Refusals that are not about a record make no dead letter; one that is blocks nothing.

use std::collections::BTreeSet;

use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::Compression;
use mirror_policy::warnings::Limit;

use crate::centre::link_errors;
use crate::world::{TOPIC, Weather, World};

#[test]
fn every_error_that_is_not_about_a_record_waits_and_shows_a_fault() {
    for code in link_errors() {
        println!("{code}");
        let mut world = World::new(1, 1, Weather::CALM, |_| {});
        world.append(0, 3);
        world.run_until(1_000);
        world.centre.refusal = Some(code);
        world.append(0, 5);
        world.run_until(600_000);
        let status = world.mirror.status();
        // After some errors the batch is there all the same, and the tail check finds it.
        if status.lanes[0].lag_records() > 0 {
            let fault = status.link_fault.expect("a fault");
            assert!(fault.contains(code.name()), "{fault}");
        }
        assert!(world.has_warned(code.name()));
        assert!(world.centre.produced_requests < 200, "no backoff");
        world.centre.refusal = None;
        // An attempt costs under 4 KiB, so its pause is at most a quarter of the refusal's age.
        world.finish(150_000);
        assert_eq!(world.judge(&BTreeSet::new()), 8);
        assert!(world.dead_letters.is_empty());
    }
}

#[test]
fn a_refused_codec_falls_back_to_gzip_and_then_to_none() {
    let codes = [
        ErrorCode::UnsupportedCompressionType,
        ErrorCode::UnsupportedForMessageFormat,
    ];
    for code in codes {
        for refused in [
            &[Compression::Zstd][..],
            &[Compression::Zstd, Compression::Gzip],
        ] {
            let mut world = World::new(2, 1, Weather::CALM, |options| {
                options.compression = Compression::Zstd;
            });
            world.centre.refused_codecs = refused.iter().map(|codec| (*codec, code)).collect();
            world.start_appends(20);
            world.finish(10_000);
            world.judge(&BTreeSet::new());
            assert!(world.has_warned("refuses zstd batches, falling back to gzip"));
            assert_eq!(world.mirror.status().counters.retries, refused.len() as u64);
        }
    }
}

#[test]
fn nothing_is_produced_during_the_throttle_time() {
    let mut world = World::new(3, 1, Weather::CALM, |_| {});
    world.centre.throttle_ms = 20_000;
    world.append(0, 10);
    world.run_until(1_000);
    world.append(0, 10);
    world.run_until(20_000);
    assert_eq!(world.centre.produced_requests, 1);
    world.run_until(21_000);
    assert_eq!(world.centre.seen(TOPIC).len(), 20);
    assert_eq!(world.mirror.status().limits_reached[&Limit::CentreQuota], 2);
}

#[test]
fn a_record_that_takes_longer_than_the_request_timeout_gets_through() {
    let weather = Weather {
        bytes_per_second: 1250,
        ..Weather::CALM
    };
    let mut world = World::new(6, 1, weather, |_| {});
    // Without it the tail check could find a copy that arrived after its timeout.
    world.centre.may_read = false;
    world.append_large(0, 500_000);
    world.finish(1_200_000);
    assert_eq!(world.judge(&BTreeSet::new()), 1);
}

#[test]
fn an_unreachable_centre_is_logged_with_address_and_cause_every_ten_minutes() {
    let mut world = World::cut_behind_ten_records();
    world.append(0, 10);
    world.run_until(9 * 60_000);
    let expected = "connection to the centre failed: centre:9092: refused";
    assert_eq!(world.warnings, [expected]);
    world.run_until(15 * 60_000);
    assert_eq!(world.warnings, [expected; 2]);
}
