//! Bounds and faults. `tests/system/transforms/test_sparkplug.py` has the values, from another
//! encoder.

use crate::{Birth, Error, Topic, to_json};

const TOPIC: Topic<'_> = Topic {
    prefix: "",
    group: "g",
    kind: "NDATA",
    node: "n",
    device: None,
};

/// A length-delimited field.
fn nested(number: u16, bytes: &[u8]) -> Vec<u8> {
    let mut encoded = Vec::new();
    for mut value in [usize::from(number) << 3 | 2, bytes.len()] {
        while value >= 0x80 {
            encoded.push(u8::try_from(value & 0x7f).unwrap() | 0x80);
            value >>= 7;
        }
        encoded.push(u8::try_from(value).unwrap());
    }
    [&encoded, bytes].concat()
}

/// A metric of type `Int8` with a name and an alias.
fn declared(name: &str, alias: u8) -> Vec<u8> {
    nested(
        2,
        &[&nested(1, name.as_bytes())[..], &[0x10, alias, 0x20, 1]].concat(),
    )
}

/// A metric with only an alias and the value 255.
fn aliased(alias: u8) -> Vec<u8> {
    nested(2, &[0x10, alias, 0x50, 0xff, 1])
}

fn decode(payload: &[u8], birth: Option<&Birth>) -> Result<(String, usize), Error> {
    let mut out = Vec::new();
    let decoded = to_json(&TOPIC, payload, birth, &mut out, 100_000);
    assert!(out.len() < 110_000);
    Ok((String::from_utf8(out).unwrap(), decoded?.unresolved_count))
}

#[test]
fn only_the_topics_with_a_protobuf_payload_are_recognised() {
    assert_eq!(Topic::parse(b"spBv1.0/g/NDATA/n"), Some(TOPIC));
    let prefixed = Topic {
        prefix: "eu/north/",
        ..TOPIC
    };
    assert_eq!(Topic::parse(b"eu/north/spBv1.0/g/NDATA/n"), Some(prefixed));
    assert!(Topic::parse(b"spBv1.0/g/DBIRTH/n/d").unwrap().is_birth());
    for other in [
        "spBv1.0/STATE/host",
        "spBv1.0/g/NDATA/n/d",
        "spBv1.0/g/DDATA/n/d/x",
        "spAv1.0/g/NDATA/n",
    ] {
        assert_eq!(Topic::parse(other.as_bytes()), None, "{other}");
    }
}

#[test]
fn a_stored_birth_names_each_alias_that_it_uses_once() {
    let payload = [declared("b", 1), declared("x", 2), declared("y", 2)].concat();
    let stored = serde_json::to_string(&Birth::parse(&payload, 1000).unwrap()).unwrap();
    assert_eq!(stored, r#"[["b",1,1],["x",2,1],["y",2,1]]"#);
    let birth: Birth = serde_json::from_str(&stored).unwrap();
    let expected = r#"{"group":"g","type":"NDATA","node":"n","metrics":[{"name":"b","alias":1,"dataType":"Int8","value":-1},{"alias":2,"value":255}]}"#;
    let data = [aliased(1), aliased(2)].concat();
    assert_eq!(decode(&data, Some(&birth)), Ok((expected.to_owned(), 1)));
}

#[test]
fn output_memory_and_depth_are_bounded() {
    let long = declared(&"n".repeat(5000), 1);
    assert_eq!(Birth::parse(&long, 5000), Err(Error::TooLarge(5000)));
    let birth = Birth::parse(&long, 6000).unwrap();
    assert_eq!(
        decode(&aliased(1).repeat(10_000), Some(&birth)),
        Err(Error::TooLarge(100_000))
    );
    let wrap = |inner: Vec<u8>, _| nested(2, &[nested(1, b"t"), nested(18, &inner)].concat());
    let deep = (0..2000).fold(Vec::new(), wrap);
    assert_eq!(decode(&deep, None), Err(Error::TooDeep));
    assert_eq!(Birth::parse(&deep, usize::MAX), Err(Error::TooDeep));
}

#[test]
fn a_changed_or_truncated_payload_gives_valid_json_or_an_error() {
    let booleans = [&[0x20, 32][..], &nested(16, &[9, 0, 0, 0, 0xa5, 0x80])].concat();
    let row = nested(4, &nested(1, &[0x08, 7]));
    let data_set = nested(17, &[nested(2, b"c"), nested(3, &[3]), row].concat());
    let properties = nested(
        9,
        &[
            nested(1, b"k"),
            nested(2, &[0x08, 9, 0x2d, 0, 0, 0xc0, 0x7f]),
        ]
        .concat(),
    );
    let template = nested(18, &declared("m", 3));
    let metrics = [booleans, data_set, properties, template].map(|one| nested(2, &one));
    let payload = [declared("a", 1), metrics.concat()].concat();
    assert!(
        decode(&payload, None)
            .unwrap()
            .0
            .contains(r#"{"type":"Float","value":"NaN"}"#)
    );
    assert!(decode(&payload[..payload.len() - 1], None).is_err());
    for (index, byte) in
        (0..payload.len()).flat_map(|index| (0..=255).map(move |byte| (index, byte)))
    {
        let mut changed = payload.clone();
        changed[index] = byte;
        let birth = Birth::parse(&changed, 10_000).ok();
        if let Ok((text, _)) = decode(&changed, birth.as_ref()) {
            serde_json::from_str::<serde_json::Value>(&text).unwrap();
        }
    }
}
