//! The built-in transforms: what they pass, change, drop and reject.

use kafka_lite::record_batch::{BatchBuilder, BatchOptions, RecordHeader};
use serde_json::{Map, Value, json};
use transform::delivery::Delivery;
use transform::{
    Builtin, Definition, Deployment, MemoryPool, Module, ModuleHash, Pass, PassOptions, Place,
    Processor,
};

use crate::rig::{NOW_MS, definition, finish, text};

fn defined(builtin: Builtin, variables: &[&str]) -> Definition {
    let pairs = variables.iter().map(|one| one.split_once('=').unwrap());
    Definition {
        builtin: Some(builtin),
        variables: pairs
            .map(|(name, value)| (name.into(), value.into()))
            .collect(),
        ..definition(Place::Ingest)
    }
}

fn processor(builtin: Builtin, variables: &[&str]) -> Processor {
    Processor::builtin(&defined(builtin, variables), &MemoryPool::new(1 << 20)).unwrap()
}

/// A finished pass over records with a key, a time after `NOW_MS` and a value.
fn run(processor: &mut Processor, partition: i32, records: &[(&str, i64, &[u8])]) -> Pass {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for (key, ms, value) in records {
        let (key, value) = (Some(key.as_bytes()), Some(*value));
        builder.append(NOW_MS + ms, key, value, &[]).unwrap();
    }
    let pieces = vec![builder.finish().unwrap().into()];
    let mut pass = Pass::new(pieces, 0..i64::MAX, PassOptions::default());
    pass.set_partition(partition);
    finish(&mut pass, processor).unwrap();
    pass
}

fn offsets(pass: &Pass) -> Vec<i64> {
    pass.output().iter().map(|one| one.record.offset).collect()
}

/// The output for one value, `dropped`, or `rejected: ` and the cause.
fn result(processor: &mut Processor, value: impl AsRef<[u8]>) -> String {
    let pass = run(processor, 0, &[("k", 0, value.as_ref())]);
    let rejected = pass
        .rejections()
        .map(|one| format!("rejected: {}", one.failure));
    let written = pass.output().iter().map(|one| text(one.record.value));
    let first = rejected.chain(written).next();
    first.unwrap_or_else(|| "dropped".to_owned())
}

#[test]
fn redact_finds_a_member_in_every_form() {
    let mut redact = processor(Builtin::Redact, &["FIELDS=ssn, who.email,$.id,é😀,a/b"]);
    // `S` marks what must go.
    for template in [
        r#"{"ssn":S,"ssn" : S , "n":{"ssn":S},"l":[[{"ssn":S}],1]}"#,
        r#"{"\u0073s\u006E":S,"\u00e9\ud83d\ude00":S,"a\/b":S,"\ud83d":1,"ssn\u0000":2}"#,
        r#"{"who":[{"email":S},[{"email":S}]],"who.email":S,"x":{"who.email":S},"email":1}"#,
        r#"[{"who":{"email":S,"x":{"email":1}},"id":S,"x":{"id":1,"who":{"email":1}}}]"#,
        r#"{"a":"\\","b":"\"ssn\":1 and more than eight bytes\\","ssn":S,"SSN":1}"#,
        "\u{feff}{\"ssn\"\r\n:\tS}\n\u{feff}[{\"ssn\":S}]\u{1e}{\"ssn\":S}{\"ssn\":S}\0",
        &format!("{}{{\"ssn\":S}}{}", "[".repeat(124), "]".repeat(124)),
        "21.8",
        r#""text""#,
        "",
    ] {
        let template = template.replace("SSN", "@");
        let with = |value| template.replace('S', value).replace('@', "SSN");
        for secret in [r#""x\"}""#, "-1.5e+3", r#"{"ssn":["]",{}]}"#, "true"] {
            assert_eq!(result(&mut redact, with(secret)), with("null"));
        }
    }
}

#[test]
fn what_may_hold_a_member_never_passes_and_is_not_copied() {
    let utf16: Vec<u8> = "\u{feff}{\"ssn\":1}"
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    let deep = format!("{}{{\"ssn\":1}}", "[".repeat(100_000));
    let malformed: [&[u8]; 12] = [
        br#"{"ssn":"1""#,
        br#"{"ssn":1,}"#,
        br#"{"t":None,"ssn":1}"#,
        b"{'ssn':1}",
        b"[{ssn:1}]",
        br#"{"a":1} ssn=1"#,
        br#"{/*"*/"ssn":1}"#,
        br#""{\"ssn\":1}""#,
        b"\0\0\0\0\x07{\"ssn\":1}",
        br#"12:00 host {"a":1,"ssn":1}"#,
        &utf16,
        deep.as_bytes(),
    ];
    let plain = ["ON", "123-45-6789", "1 2", "[INFO] started", "01", " "];
    for builtin in [Builtin::Redact, Builtin::Keep] {
        let [mut strict, mut passing, mut dropping] =
            ["NOT_JSON=reject", "NOT_JSON=pass", "NOT_JSON=drop"]
                .map(|policy| processor(builtin, &["FIELDS=ssn", policy]));
        for value in malformed {
            let pass = run(&mut passing, 0, &[("k", 0, value)]);
            let rejection = pass.rejections().next().unwrap();
            assert!(pass.output().is_empty() && !rejection.failure.cause.contains("ssn"));
            assert_eq!(rejection.record.value, Some(&[][..]));
            assert_eq!(result(&mut dropping, value), "dropped");
        }
        for value in plain {
            assert!(result(&mut strict, value).contains("NOT_JSON"), "{value}");
            assert_eq!(result(&mut passing, value), value);
        }
    }
}

#[test]
fn redact_passes_one_word_by_default() {
    let mut redact = processor(Builtin::Redact, &["FIELDS=ssn"]);
    let mut keep = processor(Builtin::Keep, &["FIELDS=t"]);
    for word in ["OPEN", "v1.2+rc-3_b", "01", &"x".repeat(32)] {
        assert_eq!(result(&mut redact, word), word);
        assert!(result(&mut keep, word).starts_with("rejected"), "{word}");
    }
    for text in ["ssn=1", "two words", "{ssn", "a@b.example", &"x".repeat(33)] {
        assert!(result(&mut redact, text).starts_with("rejected"), "{text}");
    }
}

#[test]
fn redact_of_all_topics_rejects_only_what_has_the_name_of_a_field() {
    let of_all = |variables: &[&str]| Definition {
        on: Place::Mirror,
        mirror: Some("hq".to_owned()),
        input_topic: transform::ALL_TOPICS.to_owned(),
        ..defined(Builtin::Redact, variables)
    };
    let start = |definition: &Definition| {
        definition.check().unwrap();
        Processor::builtin(definition, &MemoryPool::new(1 << 20)).unwrap()
    };
    let mut redact = start(&of_all(&["FIELDS=ssn,$.who.email"]));
    assert_eq!(result(&mut redact, r#"{"ssn":1}"#), r#"{"ssn":null}"#);
    for value in ["the door is open", "{\"t\":1", "who=ada", "\u{1}\0\u{2}{"] {
        assert_eq!(result(&mut redact, value), value);
    }
    for value in ["ssn=1", "{\"ssn\":1", "<email>a</email>", "s\0s\0n\0=\0"] {
        assert!(
            result(&mut redact, value).starts_with("rejected"),
            "{value}"
        );
    }
    let mut strict = start(&of_all(&["FIELDS=ssn", "NOT_JSON=reject"]));
    assert!(result(&mut strict, "OPEN").starts_with("rejected"));
    let keep = Definition {
        builtin: Some(Builtin::Keep),
        ..of_all(&["FIELDS=t"])
    };
    assert!(keep.check().unwrap_err().contains("input topic"));
}

#[test]
fn keep_leaves_only_the_paths() {
    let mut keep = processor(Builtin::Keep, &["FIELDS=t,who.name"]);
    for (value, expected) in [
        (
            r#"{"x":1, "t": [1, 2], "y":{"t":3}, "\u0074":4}"#,
            r#"{"t":[1, 2],"\u0074":4}"#,
        ),
        (
            r#"{"who":["x",{"name":1,"a":2},{"a":3}]}"#,
            r#"{"who":[{"name":1},{}]}"#,
        ),
        (
            r#"{"who":"x","who":{"a":1},"who.name":2}"#,
            r#"{"who.name":2}"#,
        ),
        (r#"["x",{"t":1,"a":2}] {"a":1}"#, "[{\"t\":1}]\n{}"),
        ("21.8", "21.8"),
    ] {
        assert_eq!(result(&mut keep, value), expected);
    }
    assert!(result(&mut keep, r#""text""#).starts_with("rejected"));
}

struct Random(u64);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        usize::try_from(self.0 >> 33).unwrap() % bound
    }

    #[expect(clippy::indexing_slicing, reason = "drawn below the length")]
    fn document(&mut self, depth: usize) -> Value {
        const TEXTS: [&str; 6] = ["a", "b", "ssn", "", "\"}\\", "a longer text\n"];
        let count = self.below(4);
        match self.below(4) + depth {
            0..=1 | 3 => {
                let member = |_| (TEXTS[self.below(6)].to_owned(), self.document(depth + 1));
                Value::Object((0..count).map(member).collect::<Map<_, _>>())
            }
            2 => (0..count).map(|_| self.document(depth + 1)).collect(),
            _ => [
                json!(TEXTS[self.below(6)]),
                json!(-10.5),
                json!(0),
                json!(true),
            ][count]
                .clone(),
        }
    }
}

/// What `FIELDS=ssn,a.b` is to do, on a tree.
fn redact_tree(value: &mut Value, path: &str) {
    if let Value::Array(elements) = value {
        elements.iter_mut().for_each(|one| redact_tree(one, path));
    }
    for (name, inner) in value.as_object_mut().into_iter().flatten() {
        let path = format!("{path}/{name}");
        match name == "ssn" || path == "/a/b" {
            true => *inner = Value::Null,
            false => redact_tree(inner, &path),
        }
    }
}

#[test]
fn redact_agrees_with_another_parser_on_random_and_damaged_documents() {
    const SIGNS: &[u8] = b"{}[]\",:\\ 0-.at\n";
    let (mut random, mut redact) = (Random(1), processor(Builtin::Redact, &["FIELDS=ssn,a.b"]));
    let (mut changed_count, mut rejected_count) = (0, 0);
    for _ in 0..5000 {
        let mut bytes = serde_json::to_vec(&json!([random.document(0)])).unwrap();
        for _ in 0..random.below(2) {
            let index = 1 + random.below(bytes.len() - 1);
            bytes[index] = SIGNS[random.below(SIGNS.len())];
        }
        let parse = |bytes: &[u8]| -> Option<Vec<Value>> {
            let stream = serde_json::Deserializer::from_slice(bytes).into_iter::<Value>();
            let is_container = |one: &Value| one.is_array() || one.is_object();
            stream.map(|one| one.ok().filter(is_container)).collect()
        };
        let (output, mut expected) = (result(&mut redact, &bytes), parse(&bytes));
        expected
            .iter_mut()
            .flatten()
            .for_each(|one| redact_tree(one, ""));
        assert_eq!(parse(output.as_bytes()), expected, "{}", text(Some(&bytes)));
        rejected_count += usize::from(expected.is_none());
        changed_count += usize::from(expected.is_some() && output.as_bytes() != bytes);
    }
    assert!(changed_count > 500 && rejected_count > 500);
}

#[test]
fn filter_compares_numbers_and_text() {
    for (comparison, passed, dropped) in [
        ("t > 80", r#"{"t":80.5}"#, r#"{"t":80}"#),
        ("t>=80", r#"{"t":"8e1"}"#, r#"{"t":"hot"}"#),
        ("a.t < -1", r#"{"a":[{"t":0},{"t":-2}]}"#, r#"{"t":-2}"#),
        ("t <= 0", r#"{"t":-0.0}"#, r#"{"t":null}"#),
        (
            "id == 9007199254740993",
            r#"{"id":9007199254740993}"#,
            r#"{"id":9007199254740992}"#,
        ),
        ("s = 'a b'", r#"{"s":"a\u0020b"}"#, r#"{"s":"a"}"#),
        ("ok != true", r#"{"ok":false}"#, r#"{"ok":true}"#),
        ("> 20", "21.8\n", "OFF"),
        ("== ON", "ON", "OFF"),
    ] {
        let mut filter = processor(Builtin::Filter, &[&format!("WHERE={comparison}")]);
        assert_eq!(result(&mut filter, passed), passed);
        assert_eq!(result(&mut filter, dropped), "dropped", "{comparison}");
    }
    let mut filter = processor(Builtin::Filter, &["WHERE=t>1", "MISSING=pass"]);
    assert_eq!(result(&mut filter, "{}"), "{}");
    assert!(result(&mut filter, r#"{"t":2"#).starts_with("rejected"));
}

#[test]
fn deadband_compares_with_the_last_reading_that_passed() {
    let mut deadband = processor(Builtin::Deadband, &["DEADBAND=0.1", "HEARTBEAT=1s"]);
    let steps: [(&str, i64, &[u8], bool); 15] = [
        ("a", 0, b"0.2", true),
        ("b", 0, b"0.2", true),
        ("a", 0, b"0.25\n", false),
        ("a", 0, br#"{"value":"0.29"}"#, false),
        ("a", 0, b"0.3", true),
        ("a", 0, br#"{"other":1}"#, true),
        ("a", 999, b"0.3", false),
        ("a", 1000, b"0.3", true),
        // The clock is set back.
        ("a", 0, b"0.3", true),
        ("a", 0, b"NaN", true),
        ("a", 0, b"0.3", true),
        ("a", 0, b"", true),
        ("a", 0, b"0.3", true),
        ("a", 0, br#"[{"value":9},{"value":0.3}]"#, true),
        ("b", 0, b"0.2", false),
    ];
    for (index, (key, ms, value, passes)) in steps.into_iter().enumerate() {
        let pass = run(&mut deadband, 0, &[(key, ms, value)]);
        assert_eq!(pass.output().len(), usize::from(passes), "step {index}");
    }
    assert_eq!(offsets(&run(&mut deadband, 1, &[("b", 0, b"0.2")])), [0]);
    deadband.reset();
    assert_eq!(offsets(&run(&mut deadband, 0, &[("b", 0, b"0.2")])), [0]);
}

#[test]
fn downsample_passes_the_first_record_of_each_key_and_interval() {
    let mut downsample = processor(Builtin::Downsample, &["INTERVAL=1s"]);
    let year_ms = 31_536_000_000;
    let times = [500, 999, 1000, 900, 1100, year_ms, 1200, 2000];
    let records = times.map(|ms| ("a", ms, &b"x"[..]));
    assert_eq!(offsets(&run(&mut downsample, 0, &records)), [0, 2, 5, 7]);
    let long = ["x".repeat(40) + "1", "x".repeat(40) + "2"];
    let keys: [&str; 5] = [&long[0], &long[1], &long[0], "a", "a\0"];
    let records = keys.map(|key| (key, 2000, &b"x"[..]));
    assert_eq!(offsets(&run(&mut downsample, 0, &records)), [0, 1, 4]);
}

#[test]
fn a_clock_that_stands_still_silences_nothing_and_a_backlog_is_thinned_by_its_times() {
    let stuck = [0, 900, 1900, 2000, 3900, 4000].map(|arrival_ms| (0, arrival_ms));
    let backlog = [0, 500, 900, 1000, 1500, 2000].map(|device_ms| (device_ms, 60_000));
    for times in [stuck, backlog] {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        for (device_ms, arrival_ms) in times {
            let arrival = (NOW_MS + arrival_ms).to_string();
            let header = RecordHeader {
                key: b"mqtt.arrival",
                value: Some(arrival.as_bytes()),
            };
            builder
                .append(NOW_MS + device_ms, None, Some(b"1"), &[header])
                .unwrap();
        }
        let pieces = vec![builder.finish().unwrap().into()];
        for mut thinning in [
            processor(Builtin::Downsample, &["INTERVAL=1s"]),
            processor(Builtin::Deadband, &["DEADBAND=1", "HEARTBEAT=1s"]),
        ] {
            let mut pass = Pass::new(pieces.clone(), 0..i64::MAX, PassOptions::default());
            finish(&mut pass, &mut thinning).unwrap();
            assert_eq!(offsets(&pass), [0, 3, 5], "{times:?}");
        }
    }
}

#[test]
fn state_stays_within_its_limit_and_keeps_the_keys_in_use() {
    let definition = defined(Builtin::Downsample, &["INTERVAL=1s"]);
    for pool_bytes in [1 << 20, 10_000] {
        let pool = MemoryPool::new(pool_bytes);
        let mut downsample = Processor::builtin(&definition, &pool).unwrap();
        let keys: Vec<String> = (0..5000).map(|number| number.to_string()).collect();
        let pairs = keys.iter().flat_map(|key| [key.as_str(), "busy"]);
        let records: Vec<_> = pairs.map(|key| (key, 0, &b"x"[..])).collect();
        let passed = run(&mut downsample, 0, &records).output().len();
        assert!(passed == 5001 || (pool_bytes == 10_000 && passed > 5001));
        assert!((1..=definition.memory_bytes.min(pool_bytes)).contains(&pool.used_bytes()));
        assert!(downsample.take_warnings(false)[0].contains("more keys"));
        downsample.reset();
        assert_eq!(pool.used_bytes(), 0);
    }
}

#[test]
fn a_delivery_can_stop_at_the_watermark() {
    let mut deadband = processor(Builtin::Deadband, &["DEADBAND=1"]);
    let pass = run(&mut deadband, 0, &[("a", 0, b"1"), ("a", 0, b"5")]);
    let mut delivery = Delivery::new(pass.output(), 0, 1);
    delivery.stop_when_covered();
    assert!(delivery.poll_offer().unwrap().is_some());
    delivery.handle_covered(1);
    assert_eq!(delivery.poll_offer().unwrap(), None);
    assert_eq!(delivery.stopped_at(), Some(1));
}

#[test]
fn a_member_that_never_occurs_is_reported_once() {
    let mut redact = processor(Builtin::Redact, &["FIELDS=who,who.email,snn,rare?"]);
    result(&mut redact, r#"{"who":{"email":1},"ssn":2}"#);
    assert!(redact.take_warnings(false).is_empty());
    let warnings = redact.take_warnings(true);
    assert!(warnings.len() == 1 && warnings[0].contains("`snn`"));
    assert!(redact.take_warnings(true).is_empty());

    let mut other = processor(Builtin::Redact, &["FIELDS=who,who.email,snn,rare?"]);
    run(&mut other, 0, &[("k", 0, &b"{}"[..]); 99]);
    let mut all = other.occurrences();
    assert!(all.warnings().is_empty());
    all.merge(&redact.occurrences());
    assert!(all.warnings().len() == 1 && all.warnings()[0].contains("`snn` (100 read)"));
    assert_eq!(result(&mut other, r#"{"rare":1}"#), r#"{"rare":null}"#);
}

#[test]
fn a_wrong_variable_is_refused_with_its_name() {
    let many = format!("FIELDS={}", ["a"; 65].join(","));
    for (builtin, variable, cause) in [
        (
            Builtin::Redact,
            "FIELD=ssn",
            "unknown variable `FIELD`; it reads FIELDS",
        ),
        (Builtin::Redact, "FIELDS= ", "FIELDS is missing"),
        (Builtin::Redact, "FIELDS=a..b", "empty name"),
        (Builtin::Redact, "FIELDS=kin[0].ssn", "index"),
        (Builtin::Redact, "FIELDS=ssn;email", "not a member"),
        (Builtin::Keep, many.as_str(), "at most 64"),
        (
            Builtin::Deadband,
            "DEADBAND=0,5",
            "DEADBAND: expected a number",
        ),
        (
            Builtin::Deadband,
            "DEADBAND=inf",
            "DEADBAND: expected a number",
        ),
        (Builtin::Downsample, "INTERVAL=60", "such as 30s"),
        (Builtin::Downsample, "INTERVAL=0s", "above 0"),
        (Builtin::Filter, "WHERE=t", "expected =="),
        (Builtin::Filter, "WHERE=t > hot", "needs a number"),
        (Builtin::Filter, "WHERE=t => 1", "expected one number"),
        (
            Builtin::Filter,
            "WHERE=a == 'x' or b == 'y'",
            "expected one number",
        ),
    ] {
        let error = defined(builtin, &[variable]).check().unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
    let guide = include_str!("../../../../docs/features/transforms/transforms.md");
    for name in Builtin::ALL.into_iter().flat_map(Builtin::variables) {
        assert!(guide.contains(&format!("| `{name}` |")), "{name}");
    }
}

#[test]
fn a_release_that_lacks_a_builtin_decodes_its_deployment_and_cannot_run_it() {
    let module = Builtin::Redact.placeholder_module();
    let deployment = Deployment {
        id: u64::MAX >> 1,
        module: ModuleHash::of(&module),
        module_bytes: module.len(),
        definition: defined(Builtin::Redact, &["FIELDS=ssn"]),
        is_declared: false,
        chain_index: 0,
    };
    let stored = text(Some(&deployment.encode()));
    assert!(stored.ends_with(r#""timeout_ms":15},"builtin":"redact"}"#));
    assert_eq!(Deployment::decode(stored.as_bytes()).unwrap(), deployment);
    let later = Deployment::decode(stored.replace("redact", "hash").as_bytes()).unwrap();
    assert_eq!(later.definition.builtin, None);
    let error = Module::compile(&module, &MemoryPool::new(1 << 20)).unwrap_err();
    assert!(error.to_string().contains("redact (needs release 0.2.0)"));
}
