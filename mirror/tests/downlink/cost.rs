//! What a downlink costs on a metered link.

use crate::{Random, World};

#[test]
fn a_pattern_is_cheap_at_a_centre_with_many_topics_and_still_finds_a_new_one() {
    let mut world = World::new(1);
    (world.centre.other_topics, world.centre.is_deleted) = (200, true);
    while world.now_ms < 86_400_000 {
        world.step();
    }
    let (sent, received) = world.downlink.link_bytes();
    assert!(sent + received < 600_000, "{sent} and {received}");
    world.centre.is_deleted = false;
    world.centre.write_everywhere(&mut Random(1));
    world.finish();
    world.judge();
    assert!(world.now_ms < 86_400_000 + 3_600_000);
}

#[test]
fn records_that_cannot_be_stored_are_rarely_fetched_again() {
    let mut world = World::new(1);
    world.failing_appends = 100;
    world.centre.write_everywhere(&mut Random(1));
    while world.now_ms < 86_400_000 {
        world.step();
        let (sent, received) = world.downlink.link_bytes();
        assert!(sent + received < 2_000_000, "after {} ms", world.now_ms);
    }
    world.failing_appends = 0;
    world.finish();
    world.judge();
    assert!(world.now_ms < 86_400_000 + 3_600_000);
}
