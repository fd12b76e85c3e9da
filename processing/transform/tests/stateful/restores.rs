//! What `alarm` writes on a gateway that was restored, and on one that was not.

use transform::limits::ALARM_KEYS_MAX;
use transform::{Builtin, Definition};

use crate::world::{Lane, Message, World, defined};

const FIRST: ([u64; 2], bool) = ([1, 1], false);
const COPY: ([u64; 2], bool) = ([2, 2], false);
const NEW_CARD: ([u64; 2], bool) = ([3, 3], true);
const IN_CLUSTER: ([u64; 2], bool) = ([0, 0], false);

fn alarm(texts: &[&str]) -> Definition {
    defined(
        Builtin::Alarm,
        &[&["WHERE=> 8", "CLEAR=< 7"], texts].concat(),
    )
}

/// Starts on a gateway, reads `readings` such as `a=9 b=1`, and stops. Returns the changes.
fn run(
    world: &mut World,
    definition: &Definition,
    (directory_id, has_predecessor): ([u64; 2], bool),
    readings: &str,
) -> String {
    let mut lane = Lane::start(world, definition);
    for (key, value) in readings.split(' ').filter_map(|one| one.split_once('=')) {
        world.append(&Message::new(key, 0, value));
    }
    lane.state.handle_gateway(directory_id, has_predecessor);
    lane.settle(world);
    lane.begin_checkpoint();
    lane.settle(world);
    let shown = |it: Message| match it.value.contains("raised") {
        true => format!("{}+", it.key),
        false => format!("{}-", it.key),
    };
    Vec::from_iter(world.output.drain(..).map(shown)).join(" ")
}

#[test]
fn a_deployment_a_restart_and_a_failover_restate_nothing() {
    let (mut world, definition) = (World::new(), alarm(&[]));
    assert_eq!(run(&mut world, &definition, FIRST, "a=9 b=1"), "a+");
    for gateway in [FIRST, IN_CLUSTER, COPY] {
        assert_eq!(run(&mut world, &definition, gateway, "a=9 b=1"), "");
    }
}

#[test]
fn each_key_states_its_condition_once_after_a_restore() {
    for (texts, expected) in [
        (&[][..], ["a+ b- c-", "d- e-"]),
        // No command clears a key of which the gateway does not know that it was raised.
        (&["RAISED=raised", "CLEARED=ok"], ["a+ b-", "d-"]),
    ] {
        let (mut world, definition) = (World::new(), alarm(texts));
        run(&mut world, &definition, FIRST, "a=9 b=9 c=1 d=9");
        let readings = "a=9 b=1 c=1 d=7.5 e=7.5 a=9 b=1 c=1";
        let found = [readings, "a=9 b=1 c=1 d=1 e=1"];
        let found = found.map(|readings| run(&mut world, &definition, COPY, readings));
        assert_eq!(found, expected);
    }
}

#[test]
fn a_new_card_restates_once_and_beyond_the_limit_not_at_all() {
    let (mut world, definition) = (World::new(), alarm(&[]));
    // An alarm of the bundle runs before the gateway learns of its predecessor.
    assert_eq!(run(&mut world, &definition, ([3, 3], false), "0=1"), "");
    let readings = Vec::from_iter((0..=ALARM_KEYS_MAX).map(|key| format!("{key}=1"))).join(" ");
    let changes = run(&mut world, &definition, NEW_CARD, &readings);
    assert_eq!(changes.matches('-').count(), ALARM_KEYS_MAX);
    assert_eq!(run(&mut world, &definition, NEW_CARD, &readings), "");
    let found = run(&mut world, &definition, NEW_CARD, "new=9 new=1 0=1");
    assert_eq!(found, "new+ new-");
}
