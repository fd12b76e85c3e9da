//! Records that came here from another cluster: no loop, and no end on a long way.

use kafka_lite::record_batch::BatchProducer;
use mirror_state::origin::incarnation_of;

use crate::world::{TOPIC, Weather, World};

#[test]
fn what_came_from_the_centre_does_not_go_back_and_makes_no_topic_there() {
    for creates in [true, false] {
        let mut world = World::new(6, 1, Weather::CALM, |options| {
            options.create_topics = creates;
        });
        let centre = incarnation_of(&world.centre.cluster_id);
        for _ in 0..3 {
            world.append_from(0, 10, centre);
        }
        world.run_until(5_000);
        assert!(world.is_caught_up() && !world.centre.has_topic(TOPIC));
        let status = world.mirror.status();
        assert_eq!((status.counters.loops, &status.lanes[0].fault), (30, &None));
        world.run_until(100_000);
        let sent_bytes = status.counters.sent_bytes;
        assert_eq!(world.mirror.status().counters.sent_bytes, sent_bytes);
        // The first record that goes there makes the topic, if it may.
        world.append(0, 1);
        world.append_from(0, 1, centre);
        world.run_until(105_000);
        let fault = world.mirror.status().lanes[0].fault.clone();
        if !creates {
            let expected = "topic sensors does not exist at the centre";
            assert_eq!(fault.as_deref(), Some(expected));
            world.centre.create_topic(TOPIC);
        }
        world.finish(60_000);
        assert_eq!(world.seen_with_gaps(), (vec![30], vec![]));
    }
}

#[test]
fn records_go_on_along_a_way_of_gateways_that_have_the_same_name() {
    let mut world = World::new(6, 1, Weather::CALM, |_| {});
    world.append_from(0, 10, [9; 8]);
    // These went through this gateway before.
    world.append_from(0, 10, [7; 8]);
    world.append(0, 10);
    world.finish(60_000);
    let expected = (0..10).chain(20..30).collect();
    assert_eq!(world.seen_with_gaps(), (expected, vec![]));
    assert!(world.has_warned("to prevent a loop"));
}

#[test]
fn a_new_record_with_the_headers_of_a_copy_is_forwarded() {
    let mut world = World::new(6, 1, Weather::CALM, |_| {});
    let centre = incarnation_of(&world.centre.cluster_id);
    let idempotent = BatchProducer {
        id: 1,
        epoch: 0,
        base_sequence: 0,
    };
    // Replies to what the centre's own mirror sent, and to what the downlink brought.
    world.append_with_origin(0, 5, centre, None);
    world.append_with_origin(0, 5, [0; 8], Some(idempotent));
    world.finish(60_000);
    assert_eq!(world.seen_with_gaps(), ((0..10).collect(), vec![]));
    assert_eq!(world.mirror.status().counters.loops, 0);
}
