//! Tests of applied site settings.

use std::collections::BTreeMap;
use std::path::Path;

use super::hidden::Known;
use super::history::{History, Step};
use super::{changes, confine, parse_stored};
use crate::Config;
use crate::load::parse_site;
use crate::test_directory::TestDirectory;

const MIRROR: &str = r#"[[mirror]]
name = "hq"
bootstrap = ["a:9092", "b:9092"]
security.protocol = "SASL_SSL"
sasl.mechanism = "SCRAM-SHA-256"
sasl.username = "site"
sasl.password.file = "/etc/hq.password"
site = "plant"
target = "{site}.{topic}"
"#;

const MODULE: &str = r#"[[transform]]
name = "mask"
file = "/m.wasm"
on = "ingest"
input.topic = "people"
var.SALT = "s\"3\\c\nret"
"#;

fn parse(text: &str) -> Config {
    parse_site("F", text.as_bytes()).unwrap()
}

#[test]
fn the_stored_text_gives_the_same_settings() {
    let mut first = parse(&format!(
        "mqtt.rules = '''\na/+ -> a\n\n  b/# -> b\n'''\nmqtt.publish.rules = 'c -> c/{{key}}'\n\
         {MODULE}var.N = '007'\n{MIRROR}linger.ms = 0x10\n'linger.ms' = 5\ncreate.topics = false\n\
         [[mqtt.bridge]]\nname = 'b'\naddress = 'x:1'\nforward = ['a/#']\n'forward.prefix' = 'ä/'\n"
    ));
    let second = parse_stored(&first.site_text.to_stored(), 3).unwrap();
    assert_eq!(changes::between(&first, &second), []);
    first.site_text.clone_from(&second.site_text);
    assert_eq!(first, second);
}

#[test]
fn an_export_hides_variables_and_an_apply_keeps_them() {
    let current = parse(MODULE);
    let exported = current.site_text.to_exported();
    assert!(exported.contains("var.SALT = \"(hidden)\""), "{exported}");
    let mut next = parse(&exported);
    let known = Known {
        current: &current.site_text,
        order: None,
        others: &[],
        key: None,
    };
    next.reveal_hidden(&known).unwrap();
    assert_eq!(
        parse(&next.site_text.to_stored()).transforms,
        current.transforms
    );
    let error = parse(&exported.replace("mask", "other")).reveal_hidden(&known);
    assert!(error.unwrap_err().to_string().ends_with("(file F line 7)"));
}

#[test]
fn keys_of_the_node_are_refused_with_their_line() {
    for text in ["\nmemory = '1G'", "\n[[listener]]\nname = 'x'"] {
        let error = parse_site("F", text.as_bytes()).unwrap_err();
        assert!(error.contains("F line 2: not a site setting"), "{error}");
    }
}

#[test]
fn a_known_file_stays_with_its_destination() {
    let known = parse(MIRROR).site_text;
    let is_allowed = |from: &str, to: &str| {
        assert!(MIRROR.contains(from));
        let proposed = parse(&MIRROR.replacen(from, to, 1)).site_text;
        confine::check(&proposed, &[&known], Path::new("/allowed")).is_ok()
    };
    assert!(is_allowed("\"hq\"", "'renamed'\ntopics = ['x']"));
    assert!(is_allowed("\"a:9092\", ", ""));
    assert!(is_allowed("\n", "\nschemas.url = 'https://r'\n"));
    assert!(is_allowed("/etc/", "/allowed/new/"));
    for (from, to) in [
        ("a:9092", "other:9092"),
        ("SASL_SSL", "SASL_PLAINTEXT"),
        ("SCRAM-SHA-256", "PLAIN"),
        ("hq.password", "cluster.secret"),
        ("/etc/", "/allowed/../etc/"),
        ("/etc/", "/allowed-not/"),
        ("/etc/", "/allowed/$PATH/"),
        ("\n", "\nproxy.url = 'http://p'\n"),
        ("\n", "\nssl.server.name = 'other'\n"),
        ("\n", "\nssl.ca.location = '/allowed/ca.pem'\n"),
        (
            "\n",
            "\nschemas = {url = 'https://r', username = 'u', password.file = '/etc/hq.password'}\n",
        ),
    ] {
        assert!(!is_allowed(from, to), "{to}");
    }
}

#[test]
fn a_link_does_not_lead_out_of_the_directory() {
    let root = TestDirectory::new("site-files");
    let directory = root.path().join("files");
    std::fs::create_dir_all(directory.join("data")).unwrap();
    for (name, target) in [("in", "data"), ("out", ".."), ("broken", "../later")] {
        std::os::unix::fs::symlink(target, directory.join(name)).unwrap();
        let text = MIRROR.replace("/etc", &directory.join(name).to_string_lossy());
        let checked = confine::check(&parse(&text).site_text, &[], &directory);
        assert_eq!(checked.is_ok(), name == "in", "{name}");
    }
}

#[test]
fn only_a_changed_connection_is_tried() {
    let count = |new: &str| changes::changed_uplinks(&parse(MIRROR), &parse(new)).len();
    assert_eq!(count(&(MIRROR.replace("plant", "s") + "topics = ['x']")), 0);
    assert_eq!(count(&MIRROR.replace("\"site\"", "'other'")), 1);
    assert_eq!(count(&MIRROR.replace("\"hq\"", "'other'")), 1);
    assert_eq!(count(""), 0);
}

#[test]
fn only_a_mirror_with_the_same_topics_is_promised_to_continue() {
    let plan = |keys: &str| {
        let new = parse(&format!("{}{keys}", MIRROR.replace("\"hq\"", "'other'")));
        let old = parse(MIRROR);
        let effects = crate::mirror_change::effects(&old.mirrors, &new.mirrors);
        Vec::from_iter(effects.into_iter().map(|(_, sentence)| sentence)).join(" ")
    };
    assert!(plan("").contains("Mirror hq is renamed to other."));
    let split = plan("topics = ['x']");
    assert!(!split.contains("is renamed") && split.contains("may continue where mirror hq"));
}

#[test]
fn reordered_rules_are_a_change() {
    let old = parse("mqtt.rules = ['a -> a', 'b/c -> b', '+/c -> c', 'd -> d']");
    let new = parse("mqtt.rules = ['a -> a', '+/c -> c', 'b/+ -> b', 'd -> d']");
    let expected = ["- b/c -> b", "- +/c -> c", "+ +/c -> c", "+ b/+ -> b"];
    assert_eq!(changes::between(&old, &new)[0].lines, expected);
}

#[test]
fn rollbacks_return_through_a_bounded_history() {
    let mut entries: BTreeMap<String, Vec<u8>> = BTreeMap::new();
    let mut take = |step: Step| {
        let history = History::decode(entries.get("head").map(Vec::as_slice)).unwrap();
        for (key, value) in history.entries(&step).ok()? {
            match value {
                Some(value) => entries.insert(key, value),
                None => entries.remove(&key),
            };
        }
        assert!(entries.len() <= 9);
        let applied = History::decode(Some(&entries["head"])).unwrap().applied();
        Some(applied.map(|one| String::from_utf8(entries[&one.to_string()].clone()).unwrap()))
    };
    assert_eq!(take(Step::Undo), None);
    take(Step::Apply("first".to_owned()));
    assert_eq!(take(Step::Undo), Some(None));
    for number in 0..20 {
        take(Step::Apply(number.to_string()));
    }
    assert_eq!(take(Step::UseFiles), Some(None));
    for number in (13..20).rev() {
        assert_eq!(take(Step::Undo), Some(Some(number.to_string())));
    }
    assert_eq!(take(Step::Undo), None);
    assert_eq!(History::decode(Some(&[2; 17])), None);
}
