//! Tests of the CSV export.

use super::{Entry, MEMBERS_MAX, Selection, Sheet, Span};

/// The lines for these values, without the first five columns.
fn lines(values: &[&str]) -> Vec<String> {
    let (mut sheet, mut span, mut text) = (Sheet::default(), Span::default(), String::new());
    let entries = values.iter().map(|value| Entry {
        value: Some(value.as_bytes()),
        ..Entry::default()
    });
    entries
        .clone()
        .for_each(|entry| sheet.survey(&mut span, &entry));
    sheet.write_header(&mut text);
    entries.for_each(|entry| sheet.write(&entry, &mut text));
    sheet.finish().unwrap();
    let rest = |line: &str| line.splitn(6, ',').last().unwrap().to_owned();
    text.split_terminator("\r\n").map(rest).collect()
}

#[test]
fn members_keep_their_order_and_numbers_their_digits() {
    let values = [
        r#"{"z": -1.50, "a": {"b": [1e3, true]}, "key": "7"}"#,
        r#" { "late" : 123456789012345678901234567890 , "z" : null } "#,
        r#"{"m":[{"name":"rpm","v":2}]}"#,
    ];
    let expected = [
        "z,a.b.0,a.b.1,value.key,late,m.rpm.name,m.rpm.v",
        "-1.50,1e3,true,\"7\",,,",
        ",,,,123456789012345678901234567890,,",
        ",,,,,rpm,2",
    ];
    assert_eq!(lines(&values), expected);
}

#[test]
fn a_failed_or_quoted_reading_spoils_no_column() {
    let value = r#"{"t": NaN, "a": [-Infinity,nan], "s": "x, nan", "q": "-5.2", "h": 40}"#;
    assert_eq!(
        lines(&[value])[1],
        r#"NaN,"'-Infinity",nan,"x, nan","-5.2",40"#
    );
}

#[test]
fn text_is_never_a_formula() {
    for (value, cell) in [
        ("-21.5\n", "-21.5"),
        ("+21.5", "21.5"),
        ("-inf", "\"'-inf\""),
        ("-1+2", "\"'-1+2\""),
        ("  =A1", "\"'  =A1\""),
        ("\t@A1", "\"'\t'@A1\""),
        ("a;=A1\n+B1", "\"a;'=A1\n'+B1\""),
        ("a\",=A1", "\"a\"\",=A1\""),
        (r#""\u003dA1""#, "\"'=A1\""),
        ("21.5;-3.2", "\"21.5;-3.2\""),
        ("-21,5; +3,2;\n", "\"-21,5; +3,2;\n\""),
        ("pump;-3.2;ok", "\"pump;-3.2;ok\""),
        ("+49301234", "\"'+49301234\""),
        ("1;-3+A1", "\"1;'-3+A1\""),
        ("1;-3\t*A1", "\"1;'-3\t*A1\""),
        ("1\t-3;*A1", "\"1\t'-3;*A1\""),
        ("-3;A1", "\"'-3;A1\""),
        ("\0=1", "\"base64:AD0x\""),
    ] {
        assert_eq!(lines(&[value]), ["value", cell]);
    }
    assert_eq!(lines(&[r#"{"=a": "＝b"}"#]), ["\"'=a\"", "\"'＝b\""]);
}

#[test]
fn what_fits_no_column_stays_whole() {
    let twice = lines(&[r#"{"a.b":1,"a":{"b":2}}"#]);
    assert_eq!(twice, ["value,a.b", r#""{""a.b"":1,""a"":{""b"":2}}",1"#]);
    let many = Vec::from_iter((0..=MEMBERS_MAX).map(|number| format!("{{\"m{number}\":1}}")));
    let many = lines(&Vec::from_iter(many.iter().map(String::as_str)));
    assert!(many.last().unwrap().starts_with(r#""{""m1000"":1}",,"#));
    let deep = "[".repeat(10_000) + &"]".repeat(10_000);
    assert_eq!(
        lines(&[&deep, "{\"a\":", "{}"])[0],
        "value,\"0.0.0.0.0.0.0.0\""
    );
}

#[test]
fn a_part_that_cannot_be_taken_apart_leaves_the_other_members() {
    let zeros = |count: usize| format!("[{}0]", "0,".repeat(count - 1));
    let long_name = "n".repeat(300);
    for part in [
        zeros(MEMBERS_MAX + 1),
        r#"{"a":1,"\ud800":2}"#.to_owned(),
        format!(r#"{{"{long_name}":1,"\ud800":2}}"#),
    ] {
        let value = format!(r#"{{"first":1,"part":{part},"l\u0061st":2}}"#);
        let row = format!("1,\"{}\",2", part.replace('"', "\"\""));
        assert_eq!(lines(&[&value]), ["first,part,last", &row]);
    }
    // A value that exceeds a limit or has a syntax error leaves nothing to the next one.
    for spoiled in [
        format!(r#"{{"a":1,"b":{}}}"#, zeros(MEMBERS_MAX)),
        format!(r#"{{"a":1,"{long_name}":2}}"#),
        r#"{"a":1,"b":{"c":2,"d"}}"#.to_owned(),
    ] {
        let lines = lines(&[&spoiled, r#"{"z":3}"#]);
        assert_eq!([&lines[0], &lines[2]], ["value,z", ",3"]);
    }
}

#[test]
fn an_element_is_named_by_its_first_name_wherever_that_stands() {
    let value = r#"[{"v":1,"name":"r\u0070m"},{"name":7},{"v":{"name":"x"}}]"#;
    assert_eq!(lines(&[value])[0], "rpm.v,rpm.name,\"1.name\",\"2.v.name\"");
}

#[test]
fn one_late_timestamp_does_not_end_the_search_and_a_deletion_is_reported() {
    let selection = Selection {
        from_ms: Some(10),
        to_ms: Some(20),
        ..Selection::default()
    };
    let (mut sheet, mut span) = (Sheet::new(selection), Span::default());
    for (offset, time_ms) in (0..).zip([99, 10, 9, 19, 20]) {
        sheet.survey(
            &mut span,
            &Entry {
                offset,
                time_ms,
                ..Entry::default()
            },
        );
    }
    assert_eq!((sheet.rows(), span.offsets), (2, Some(1..4)));
    sheet.finish().unwrap_err();
}
