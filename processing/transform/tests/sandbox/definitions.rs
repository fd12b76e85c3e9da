//! Which definitions are accepted, and the stored forms.

use kafka_lite::primitive::Uuid;
use transform::state::{Checkpoint, StateKey};
use transform::{Definition, Deployment, ModuleHash, Place};

use crate::rig::definition;

fn between(name: &str, input: &str, output: &str) -> Definition {
    Definition {
        name: name.to_owned(),
        input_topic: input.to_owned(),
        output_topics: vec![output.to_owned()],
        ..Definition::default()
    }
}

#[test]
fn a_wrong_definition_is_refused_with_the_cause() {
    type Change = fn(&mut Definition);
    let changes: [(Change, &str); 9] = [
        (|one| one.name = "../x".into(), "name of a transform"),
        (|one| one.input_topic = "a b".into(), "input topic"),
        (|one| one.output_topics.clear(), "1 to 8 output topics"),
        (|one| one.output_topics[1] = "a".into(), "named twice"),
        (
            |one| one.output_topics[0] = "__consumer_offsets".into(),
            "belongs to the broker",
        ),
        (|one| one.on = Place::Ingest, "has no output topics"),
        (|one| one.mirror = Some("m".into()), "a mirror is named"),
        (|one| one.timeout_ms = 0, "timeout"),
        (
            |one| one.variables = [("REDPANDA_X".into(), String::new())].into(),
            "set by the broker",
        ),
    ];
    for (change, cause) in changes {
        let mut definition = definition(Place::Topic);
        definition.check().unwrap();
        change(&mut definition);
        let error = definition.check().unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn loops_are_refused_and_chains_are_not() {
    let deployed = [between("x", "a", "b"), between("y", "b", "c")];
    for looping in [
        between("z", "c", "a"),
        between("z", "d", "d"),
        between("z", "x.dead-letter", "a"),
    ] {
        assert!(looping.check_among(&deployed).unwrap_err().contains("loop"));
    }
    between("z", "a", "c").check_among(&deployed).unwrap();
    between("y", "c", "a").check_among(&deployed).unwrap();

    let (first, mut second) = (definition(Place::Ingest), definition(Place::Ingest));
    second.check_among([&first]).unwrap();
    second.name = "other".to_owned();
    second.check_among([&first]).unwrap();
}

#[test]
fn stored_forms_are_those_of_the_format_page() {
    let (topic_id, module) = (Uuid([9; 16]), ModuleHash([8; 32]));
    let checkpoint_key = StateKey::Checkpoint {
        id: 7,
        topic_id,
        partition: 2,
    };
    let seven = 7_i64.to_be_bytes();
    let chunk_key = StateKey::chunks(module, (256 << 10) + 1).last().unwrap();
    for (key, bytes) in [
        (chunk_key, [&[1, 0][..], &[8; 32], &[0, 1]].concat()),
        (
            checkpoint_key,
            [&[1, 1][..], &seven, &[9; 16], &[0, 0, 0, 2]].concat(),
        ),
    ] {
        assert_eq!((StateKey::decode(&bytes), key.encode()), (Some(key), bytes));
    }
    let checkpoint = Checkpoint {
        next_offset: 7,
        targets: vec![(topic_id, 2)],
        state: None,
    };
    let bytes = [&[1][..], &seven, &[9; 16], &[0, 0, 0, 2]].concat();
    assert_eq!(checkpoint.encode(), bytes);
    assert_eq!(Checkpoint::decode(&bytes), Some(checkpoint));
    assert_eq!(Checkpoint::decode(&bytes[..12]), None);

    let json = format!(
        r#"{{"id":7,"module":"{}","module_bytes":5,"definition":{{"name":"t","on":"topic","input_topic":"a","output_topics":["b"],"mirror":null,"variables":{{}},"memory_bytes":8388608,"timeout_ms":1000}}}}"#,
        "08".repeat(32)
    );
    let deployment = Deployment {
        id: 7,
        module,
        module_bytes: 5,
        definition: between("t", "a", "b"),
        is_declared: false,
        chain_index: 0,
    };
    let bytes = [&[1], json.as_bytes()].concat();
    assert_eq!(deployment.encode(), bytes);
    assert_eq!(Deployment::decode(&bytes), Ok(deployment));
}

#[test]
fn an_older_checkpoint_moves_neither_the_offset_nor_a_target() {
    let (kept, new) = (Uuid([1; 16]), Uuid([2; 16]));
    let mut stored = Checkpoint {
        next_offset: 9,
        targets: vec![(kept, 0)],
        state: None,
    };
    let older = Checkpoint {
        next_offset: 4,
        targets: vec![(kept, 1), (new, 1)],
        state: None,
    };
    stored.merge(&older);
    assert_eq!(stored.next_offset, 9);
    assert_eq!(stored.targets, [(kept, 0), (new, 1)]);
}
