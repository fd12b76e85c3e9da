//! Several transforms in one place: their order, and how records pass them.

use kafka_lite::primitive::Uuid;
use kafka_lite::record_batch::{BatchHeader, BatchOptions, Compression, DecompressLimits};
use transform::ingest::{Ingest, Verdict};
use transform::mirror_cache::{MirrorCache, Transformed};
use transform::progress::{DEPLOYMENTS, Registry, Start};
use transform::redaction::Lineage;
use transform::{Builtin, Definition, ModuleHash, Pass, PassOptions, Place};

use crate::rig::{
    COPY, batch, batch_with, changes_only, definition, finish, outputs, pass, processor, records,
    when,
};

fn named(name: &str, on: Place) -> Definition {
    Definition {
        name: name.to_owned(),
        ..definition(on)
    }
}

#[test]
fn a_batch_passes_each_member_and_keeps_its_codec_and_record_numbers() {
    let run = |values: &[&str]| {
        let options = BatchOptions {
            compression: Compression::Lz4,
            ..BatchOptions::default()
        };
        let limits = DecompressLimits::default();
        let mut ingest = Ingest::new(batch_with(options, values), 9, limits).unwrap();
        let second = when('!', "unreachable") + &when('b', COPY);
        finish(
            &mut ingest.pass,
            &mut processor(Place::Ingest, &changes_only()),
        )
        .unwrap();
        ingest.next_transform().unwrap();
        finish(&mut ingest.pass, &mut processor(Place::Ingest, &second)).unwrap();
        ingest.finish()
    };
    let Verdict::Append(bytes) = run(&["a", "b", "b", "a", "b", "b"]) else {
        panic!("records pass both members");
    };
    assert_eq!(records(&bytes), ["1:b", "4:b"]);
    let header = BatchHeader::decode(&bytes).unwrap();
    assert_eq!(
        (header.compression(), header.next_offset()),
        (Ok(Compression::Lz4), 6)
    );
    assert_eq!(run(&["a", "a"]), Verdict::Dropped);
    let refusal = run(&["a", "a", "!"]);
    assert!(matches!(
        refusal,
        Verdict::Refused {
            record_number: Some(2),
            ..
        }
    ));
}

#[test]
fn a_later_member_passes_over_offsets_that_have_no_batch() {
    let mut later = Pass::over_outputs(vec![batch(2, &["a"])], 0..9, PassOptions::default());
    finish(&mut later, &mut processor(Place::Mirror, COPY)).unwrap();
    assert_eq!(
        (outputs(&later), later.range()),
        (vec!["2:a".to_owned()], 0..9)
    );
}

#[test]
fn a_cached_result_is_not_used_once_another_member_runs_first() {
    let (key, mut cache) = ((Uuid([1; 16]), 0), MirrorCache::default());
    let done = pass(&mut processor(Place::Mirror, COPY), &["secret"]);
    cache.insert(key, None, Transformed::new(&done).unwrap(), 0);
    assert!(cache.get(key, None, 0).is_some());
    assert!(cache.get(key, Some(7), 0).is_none());
}

#[test]
fn declared_members_run_first_and_a_stored_guard_is_no_member() {
    for on in [Place::Ingest, Place::Mirror] {
        let mut entries = std::collections::BTreeMap::<String, Vec<u8>>::new();
        let mut registry = Registry::default();
        for (id, name) in [(1, "z"), (2, "0"), (1, "z"), (3, "m")] {
            let start = Start {
                id,
                ..Start::default()
            };
            let changes = registry.deploy(&named(name, on), (ModuleHash([1; 32]), 1), &start);
            let changes = changes.unwrap().into_iter();
            let written = changes.filter(|(space, ..)| *space == DEPLOYMENTS);
            entries.extend(written.map(|(_, key, value)| (key, value.unwrap())));
            registry = Registry::default();
            for (key, value) in &entries {
                registry.add_entry(DEPLOYMENTS, key, value);
            }
        }
        for key in ["~chain on in", "!chain on in to m"] {
            registry.add_entry(DEPLOYMENTS, key, &entries["z"]);
        }
        for name in ["y", "b"] {
            registry.declare(&named(name, on), ModuleHash([1; 32]));
        }
        let chain = registry.chain(&definition(on)).into_iter();
        let names = Vec::from_iter(chain.map(|member| member.definition.name));
        assert_eq!(names, ["y", "b", "z", "0", "m"]);
    }
}

#[test]
fn a_copy_inherits_all_redactions_of_a_chain_and_no_thinning() {
    let member = |name: &str, builtin, field: &str| Definition {
        builtin: Some(builtin),
        variables: [("FIELDS".to_owned(), field.to_owned())].into(),
        ..named(name, Place::Mirror)
    };
    let all = [
        member("first", Builtin::Redact, "ssn"),
        member("thin", Builtin::Deadband, ""),
        member("last", Builtin::Redact, "who"),
    ];
    let lineage = Lineage::new(all.iter(), &[("in", "copy")]);
    let names = |topic| {
        let chain = lineage.on_mirror(("m", topic), false).unwrap();
        Vec::from_iter(chain.into_iter().map(|member| member.name.as_str()))
    };
    assert_eq!(names("in"), ["first", "thin", "last"]);
    assert_eq!(names("copy"), ["first", "last"]);
    assert_eq!(names("in.dead-letter"), ["first", "last"]);
}
