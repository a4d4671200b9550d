//! Tests of the formats: what they read, what they refuse, and the round trip of an export.

use bytes::Bytes;
use proptest::prelude::*;

use super::table::Layout;
use super::writer::Writer;
use super::*;
use crate::client::Item;
use crate::shell::export_format::Put;
use crate::shell::lexer::escape;

fn parse(
    text: &str,
    format: Option<Format>,
    layout: Layout,
) -> Result<Vec<(u64, Option<Put>)>, String> {
    let input = Input::of(text);
    let mut puts = puts::Puts::new(interpret(&input, format, None, layout)?(&input), b"", 0);
    std::iter::from_fn(|| puts.next().transpose()).collect()
}

/// Returns the pairs as `key=value`, separated by `&`.
fn read_with(text: &str, format: &str, layout: Layout) -> Result<String, String> {
    let puts = parse(text, Format::from_name(format), layout)?;
    let pair =
        |(key, value, _): Put| String::from_utf8([key.as_bytes(), b"=", &value].concat()).unwrap();
    Ok(Vec::from_iter(puts.into_iter().filter_map(|(_, put)| put.map(pair))).join("&"))
}

fn read(text: &str, format: &str) -> Result<String, String> {
    read_with(text, format, Layout::default())
}

#[test]
fn tables_are_read_as_spreadsheets_save_them() {
    for text in [
        "a/b,\"1,5\"\nc,\"x\n\"\"y\"\"\"",
        "Settings 2026;;\r\n;;\r\nKey;Value;\r\na/b;1,5;\r\nc;\"x\n\"\"y\"\"\";\r\n;;\r\n",
        "sep=;\na/b;1,5\nc;\"x\n\"\"y\"\"\"\n",
        "note\tvalue\tname\rfirst\t1,5\ta/b\r\t\"x\n\"\"y\"\"\"\tc\r",
        "key, value\na/b , \"1,5\"\nkey, value\nc, \"x\n\"\"y\"\"\"\n",
    ] {
        for format in ["csv", ""] {
            assert_eq!(read(text, format).as_deref(), Ok("a/b=1,5&c=x\n\"y\""), "{text:?}");
        }
    }
}

#[test]
fn dotenv_values_are_unquoted_but_not_expanded() {
    let text = "# note\r\nexport A = one # note\r\nB='$HOME\\n'\nC=\"x\\n\\\"\r\ny\"\nD=\nE=a#b=c\nF=\"C:\\Users\\new\"";
    assert_eq!(read(text, "").unwrap(), "A=one&B=$HOME\\n&C=x\n\"\ny&D=&E=a#b=c&F=C:\\Users\\new");
}

#[test]
fn objects_become_paths_and_scalars_keep_their_spelling() {
    let expected = r#"db/v=1.10&db/id=18446744073709551616&list=[1,"no",{"a":null}]&none="#;
    let json = r#"{"db": {"v": 1.10, "id": 18446744073709551616}, "list": [1, "no", {"a": null}], "none": null}"#;
    let yaml = "---\ndb:\n  v: 1.10\n  id: 18446744073709551616\nlist:\n- 1\n- no\n- a: ~\nnone:\n";
    assert_eq!([read(json, "").unwrap(), read(yaml, "").unwrap()], [expected; 2]);
    assert_eq!(
        read("a: &a {x: 1, y: 007}\nb: {<<: *a, x: 2}", "yaml").unwrap(),
        "a/x=1&a/y=007&b/x=2&b/y=007"
    );
}

#[test]
fn mistakes_and_ambiguities_are_refused_with_their_cause() {
    let level = |n: u32| format!("a{n}: &a{n} [*a{0}, *a{0}]\n", n - 1);
    let exponential = "a0: &a0 x\n".to_owned() + &String::from_iter((1..40).map(level));
    let fields = Vec::from_iter((0..20_000).map(|n| format!(r#""{n}":0"#))).join(",");
    let long_names = format!(r#"{{"{}":{{{fields}}}}}"#, "n".repeat(4_000));
    for (text, format, cause) in [
        ("A=1,2", "", "as csv or as env"),
        ("hello", "", "fits no format"),
        ("a;1,5\nb;2,5", "csv", "--separator"),
        ("Schlüssel;Wert\na;1", "csv", "--header"),
        ("My settings,\na,1", "csv", "--header"),
        ("a,1\nname,value", "csv", "looks like the header"),
        ("key,value,Value\na,1,2", "csv", "two columns"),
        ("key,value\na,\"1\n2\"\nb,\"3\nc,4", "csv", "line 4: a quote is never closed"),
        ("key,value\na,1,5", "csv", "line 2: more than 2 columns"),
        ("key,value\na", "csv", "line 2: a column is missing"),
        ("key,value,ttl\na,1,soon", "csv", "line 2: invalid duration"),
        ("A=1\nB", "env", "line 2: expected NAME=VALUE"),
        ("A='1\nB=2", "env", "line 1: a quote is never closed"),
        (r#"{"a/b":1,"a":{"b":2}}"#, "", "a/b has two different values"),
        (r#"{"a":1,"a":2}"#, "", "two different values"),
        ("a: 1\n---\nb: 2", "yaml", "second document"),
        ("a: !vault x", "yaml", "tag"),
        ("a: [x: {b, c}]", "yaml", "in braces"),
        (r#"A="\\nas\team""#, "env", "Windows path"),
        (r#"A="%APPDATA%\npm""#, "env", "Windows path"),
        ("export A=1 B=2", "env", "one variable per line"),
        ("key\tvalue\npem\ta\\nb\n", "", "--format scan"),
        ("a: x\0\nb: 2", "yaml", "line 1 is not UTF-8 text"),
        ("a: [010]", "yaml", "010 has no certain meaning"),
        ("a: [.inf]", "yaml", "no certain meaning"),
        ("a: {b: 1}\na: {c: 2}", "yaml", "occurs twice"),
        (&long_names, "json", "names expand"),
        (r#"A="C:\new""#, "env", "Windows path"),
        (r"A=$'x\n'", "env", "only a shell"),
        ("A=x \\\nB=y", "env", "only a shell"),
        (r"url=http\://db", "", "as env or as properties"),
        ("a=1\n\u{feff}b=2", "properties", "line 2: it starts with a byte-order mark"),
        (r"a=C:\users", "properties", r"invalid \u"),
        (r"a=\ud83e", "properties", r"invalid \u"),
        ("a/b\tx\\ny\n", "", "--format scan"),
        ("KEY  VALUE\na/b  1,5\n", "", "for display"),
        (&exponential, "yaml", "aliases expand"),
        (&("[".repeat(200) + &"]".repeat(200)), "json", "nesting"),
    ] {
        let problem = read(text, format).expect_err(text);
        assert!(problem.contains(cause), "{text:?}: {problem}");
    }
}

#[test]
fn each_format_has_its_own_escapes_and_spellings() {
    for (text, format, expected) in [
        ("A=`deep #1 blue`\nB=\"Q:\\nA:\"\nC=\"1:\\n\"", "env", "A=deep #1 blue&B=Q:\nA:&C=1:\n"),
        (
            "! note\\\na\\ b : http\\://x #1 \r\nc \\u00e9\\\n  \\ud83e\\udd9c\\\\\nd",
            "properties",
            "a b=http://x #1 &c=é🦜\\&d=",
        ),
        (
            "a: [False, 0x1F, +1, -.5, 1., !!int '2', !!str 3, nan]\nb: False",
            "yaml",
            r#"a=[false,31,1,-0.5,1.0,2,"3","nan"]&b=False"#,
        ),
        ("key\tvalue\na\tC:\\new", "", "a=C:\\new"),
        ("a: |\n  x\nb: |\n  x", "yaml", "a=x\n&b=x"),
        ("a: |\n  x\n# note", "yaml", "a=x\n"),
        ("&k a: [{b: 1, c: 2,}, {}]\nb: *k\nc: |\n", "yaml", r#"a=[{"b":1,"c":2},{}]&b=a&c="#),
        ("a: 1\n...\n", "yaml", "a=1"),
        ("# note\n", "yaml", ""),
        (r#"A="..\Users\tom""#, "env", r"A=..\Users\tom"),
        ("a/b\t1\na/c\t2\n", "", "a/b=1&a/c=2"),
    ] {
        assert_eq!(read(text, format).as_deref(), Ok(expected), "{text:?}");
    }
}

#[test]
fn layout_resolves_an_ambiguity() {
    let read = |has_header| {
        read_with("A;B\nc;1,5", "csv", Layout { separator: Some(';'), has_header }).unwrap()
    };
    assert_eq!([read(Some(true)), read(Some(false))], ["c=1,5", "A=B&c=1,5"]);
}

const AWKWARD: &str = "(key|value|=1|007|[-'\",;|\t\r\n \0é\u{feff}]){1,4}";

proptest! {
    #[test]
    fn export_round_trips_and_holds_no_formula(pairs in prop::collection::btree_map(AWKWARD, AWKWARD, 0..4)) {
        for (writer, format) in [
            (Writer::Table { separator: "," }, Format::Csv),
            (Writer::Table { separator: "\t" }, Format::Tsv),
            (Writer::Object, Format::Json),
        ] {
            let (mut file, mut expected) = (writer.start(), Vec::new());
            for (key, value) in pairs.clone() {
                let expires_at_ms = (format == Format::Tsv).then_some(1_790_000_000_123);
                let (key, value) = (Bytes::from(key), Some(Bytes::from(value)));
                let item = Item { key, value, expires_at_ms, ..Item::default() };
                writer.write(&item, expected.is_empty(), &mut file).unwrap();
                expected.push((item.key, item.value.unwrap(), expires_at_ms));
            }
            file.extend(writer.end());
            let text = str::from_utf8(&file).unwrap();
            let puts = parse(text, Some(format), Layout::default()).unwrap();
            let puts = puts.into_iter().filter_map(|(_, put)| put).map(|(key, value, ttl)| (key.into_bytes(), value, ttl));
            prop_assert_eq!(Vec::from_iter(puts), expected);
            if format == Format::Csv {
                let mut rows = rows::Rows::new(Lines::new(&Input::of(text)), ',');
                prop_assert!(!std::iter::from_fn(|| rows.next().unwrap()).flat_map(|row| row.cells).any(|cell| cell.text.trim().starts_with(['=', '-'])));
            }
        }
    }

    #[test]
    fn scan_output_is_read_exactly_or_refused(pairs in prop::collection::btree_map("[ a=#:,'\"\\\\]{1,3}", AWKWARD, 1..4)) {
        let line = |(key, value): (&String, &String)| format!("{}\t{}\n", escape(key.as_bytes()), escape(value.as_bytes()));
        let text = String::from_iter(pairs.iter().map(line));
        let expected = Vec::from_iter(pairs.iter().map(|(key, value)| format!("{key}={value}"))).join("&");
        prop_assert_eq!(&read(&text, "scan").unwrap(), &expected);
        prop_assert_eq!(read(&text, "").unwrap_or(expected.clone()), expected);
    }

    #[test]
    fn no_input_panics(text in "(key|value|sep=|<<|[-a\"',;:=#&*{}\\[\\]\\\\\r\n é]){0,24}") {
        let _ = ["", "properties", "scan"].map(|format| read(&text, format));
    }
}
