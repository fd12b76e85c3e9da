//! Entries: their versions, their limits and their bytes.

use super::*;

fn set(catalog: &mut Catalog, space: &str, key: &str, value: Option<Vec<u8>>) -> ErrorCode {
    match planning(catalog, &[], |planner| planner.set_entry(space, key, value)) {
        Ok(command) => {
            assert_eq!(catalog.apply(&command), Applied::EntryChanged);
            ErrorCode::None
        }
        Err(fault) => fault.error_code,
    }
}

#[test]
fn entries_are_set_listed_and_removed_by_space() {
    let mut catalog = catalog(1);
    set(&mut catalog, "users", "bob", Some(vec![2]));
    set(&mut catalog, "users", "alice", Some(vec![1]));
    set(&mut catalog, "acls", "bob", Some(Vec::new()));
    let before = catalog.snapshot();
    set(&mut catalog, "acls", "bob", None);
    let restored = Catalog::decode(&catalog.encode().unwrap()).unwrap();
    for view in [catalog.view(), restored.view()] {
        let users: Vec<_> = view.entries("users").collect();
        assert_eq!(users, [("alice", &[1][..]), ("bob", &[2][..])]);
        assert_eq!(view.entry("acls", "bob"), None);
        let versions = ["users", "acls", "other"].map(|space| view.entries_changed_at(space));
        assert_eq!(versions, [3, 5, 0]);
    }
    assert_eq!(before.entry("acls", "bob"), Some(&[][..]));
}

#[test]
fn entries_are_bounded_alone_and_in_total() {
    let mut catalog = catalog(1);
    let value = |extra| {
        let bytes = limits::ENTRY_BYTES_MAX - limits::ENTRY_OVERHEAD_BYTES - 2 + extra;
        Some(vec![0; bytes])
    };
    let refused = ErrorCode::PolicyViolation;
    assert_eq!(set(&mut catalog, "s", "00", value(1)), refused);
    let fitting = planning(&catalog, &[], |planner| {
        let plan = |number| planner.set_entry("s", &format!("{number:02}"), value(0));
        (0..40).flat_map(plan).collect::<Vec<_>>()
    });
    assert_eq!(fitting.len(), 32, "one request counts its own entries");
    for command in &fitting {
        catalog.apply(command);
    }
    assert_eq!(set(&mut catalog, "t", "k", Some(Vec::new())), refused);
    assert_eq!(set(&mut catalog, "s", "00", value(0)), ErrorCode::None);
    assert_eq!(set(&mut catalog, "s", "00", None), ErrorCode::None);
    assert_eq!(set(&mut catalog, "t", "00", value(0)), ErrorCode::None);
}

#[test]
fn users_and_acls_follow_the_smallest_node_and_leave_space_for_other_entries() {
    let fill = |catalog: &Catalog, partitions_max| {
        let none = ConfigMap::new();
        let planner = Planner::new(catalog, catalog.view().layers(1, &none));
        let mut planner = planner.with_partitions_max(partitions_max);
        let value = vec![0; limits::ENTRY_BYTES_MAX - limits::ENTRY_OVERHEAD_BYTES - 3];
        let plan =
            |number| planner.set_entry("users", &format!("{number:03}"), Some(value.clone()));
        (0..200).flat_map(plan).collect::<Vec<_>>()
    };
    let mut catalog = catalog(1);
    catalog.apply(&node(2, 1));
    assert_eq!(
        [100, 25_600].map(|max| fill(&catalog, max).len()),
        [32, 100]
    );
    for (node_id, replicas_max) in [(1, 25_600), (2, 12_800)] {
        let state = NodeState {
            replicas_max,
            starts: 1,
        };
        catalog.apply(&Command::SetNodeState { node_id, state });
    }
    let commands = fill(&catalog, 25_600);
    assert_eq!(commands.len(), 50);
    for command in &commands {
        catalog.apply(command);
    }
    let mut add = |space| set(&mut catalog, space, "k", Some(Vec::new()));
    assert_eq!(add("acls"), ErrorCode::PolicyViolation);
    assert_eq!(add("site"), ErrorCode::None);
}

#[test]
fn the_added_commands_keep_their_bytes() {
    let entry = Command::SetEntry {
        space: "s".to_owned(),
        key: "k".to_owned(),
        value: Some(vec![200]),
    };
    let replicas = Box::new([Replica {
        node_id: 2,
        shard: 3,
    }]);
    let replicas = Command::SetReplicas {
        topic_id: [9; 16],
        partitions: vec![(5, PartitionAssignment { replicas })],
    };
    let state = NodeState {
        replicas_max: 300,
        starts: 7,
    };
    for (command, bytes) in [
        (entry, vec![1, 7, 1, b's', 1, b'k', 1, 1, 200]),
        (replicas, [&[1, 8][..], &[9; 16], &[1, 5, 1, 4, 3]].concat()),
        (
            Command::SetNodeState { node_id: 1, state },
            vec![1, 9, 2, 0xac, 2, 7],
        ),
        (Command::RemoveNode { node_id: 2 }, vec![1, 10, 4]),
    ] {
        assert_eq!(command.encode().unwrap(), bytes);
        assert_eq!(Command::decode(&bytes).unwrap(), command);
    }
    assert_eq!(catalog(1).encode().unwrap()[4..6], [0, 1], "no additions");
}
