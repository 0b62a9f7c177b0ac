use serde_json::json;

use super::limits::{MAX_ALIASED_VALUES, MAX_COLLECTIONS, MAX_DEPTH, MAX_VALUES};
use super::*;

fn value(text: &str) -> Value {
    parse(text.as_bytes()).unwrap().remove(0)
}

fn message(bytes: &[u8]) -> String {
    parse(bytes).unwrap_err().to_string()
}

fn exceeded(text: &str) -> Option<Limit> {
    match parse(text.as_bytes()) {
        Ok(_) => None,
        Err(Error::TooLarge(limit)) => Some(limit),
        Err(error) => panic!("{error}"),
    }
}

/// Builds `[item,item,…]`. If `item` is valid JSON, the list is both YAML and JSON.
fn list(item: &str, count: usize) -> String {
    format!("[{}]", vec![item; count].join(","))
}

#[test]
fn scalars_have_the_types_that_kubectl_gives_them() {
    for (text, expected) in [
        (
            "[no, 'no', !!str no, nO, On, y]",
            json!([false, "no", "no", "nO", true, true]),
        ),
        (
            "[0443, 0o17, 0x50, -0b11, 8_080, +81, 0]",
            json!([291, 15, 80, -3, 8080, 81, 0]),
        ),
        (
            "[08080, 1e3, .5, 100000000000000000000, x]",
            json!([8080.0, 1e3, 0.5, 1e20, "x"]),
        ),
        (
            "[12:30, 2030-01-31, 1.2.3, 0x, +-1, 0x+1]",
            json!(["12:30", "2030-01-31", "1.2.3", "0x", "+-1", "0x+1"]),
        ),
        (
            "[.inf, -inf, nan, 1e999, ~]",
            json!([".inf", "-inf", "nan", "1e999", null]),
        ),
        (
            "[!!binary aGk=, !custom 1, !!int '1', !a , b]",
            json!(["hi", "1", 1, "", "b"]),
        ),
        (
            "{on: a, 0x10: b, 'no': c, 1.0: d}",
            json!({"true": "a", "16": "b", "no": "c", "1": "d"}),
        ),
        ("a: |\n  no line break", json!({"a": "no line break"})),
    ] {
        assert_eq!(value(text), expected, "{text}");
    }
}

#[test]
fn last_value_of_a_key_wins_and_merges_apply_in_order() {
    let text = "a: &a {k: 1, l: 1}\nb: &b {k: 2, m: 2}\n\
                c: {<<: [*a, *b], l: 3, l: 4}\nd: {k: 5, <<: *a, '<<': 6}\ne: [&a 7, &f 8, *a]";
    let document = value(text);
    assert_eq!(document["c"], json!({"k": 1, "l": 4, "m": 2}));
    assert_eq!(document["d"], json!({"k": 1, "l": 1, "<<": 6}));
    assert_eq!(document["e"], json!([7, 8, 7]));
}

#[test]
fn any_number_of_unindented_lines_and_unspaced_comments_is_accepted() {
    let text = "---\na:\n  b: \"one\ntwo\"#comment\n".repeat(5000);
    let expected = vec![json!({"a": {"b": "one two"}}); 5000];
    assert_eq!(parse(text.as_bytes()).unwrap(), expected);
}

#[test]
fn json_and_yaml_have_the_same_limits() {
    let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
    for (text, limit) in [
        (list("0", MAX_VALUES - 1), None),
        (list("0", MAX_VALUES), Some(Limit::Values)),
        (list("{}", MAX_COLLECTIONS - 1), None),
        (list("{}", MAX_COLLECTIONS), Some(Limit::Collections)),
        (nested(MAX_DEPTH), None),
        (nested(MAX_DEPTH + 1), Some(Limit::Depth)),
        (nested(1 << 20), Some(Limit::Depth)),
    ] {
        assert_eq!(exceeded(&text), limit);
        assert_eq!(exceeded(&format!("--- {text}")), limit);
    }
}

#[test]
fn limits_apply_to_the_whole_file_and_stop_the_parser() {
    for document in ["{}\n", "--- {}\n"] {
        let text = document.repeat(MAX_COLLECTIONS + 1) + "--- ]";
        assert_eq!(exceeded(&text), Some(Limit::Collections));
    }
}

#[test]
fn aliases_count_with_their_expanded_size() {
    let repeated = |anchored: &str, count| format!("a: &a {anchored}\nb: {}", list("*a", count));
    assert_eq!(exceeded(&repeated("0", MAX_ALIASED_VALUES - 1)), None);
    assert_eq!(
        exceeded(&repeated("0", MAX_ALIASED_VALUES)),
        Some(Limit::Aliases)
    );
    assert_eq!(
        exceeded(&repeated(&"x".repeat(1 << 20), 17)),
        Some(Limit::Aliases)
    );

    let chain = |width, length| -> String {
        let link = format!("- &a {}\n", list("*a", width));
        format!("- &a 0\n{}", link.repeat(length))
    };
    assert_eq!(exceeded(&chain(10, 9)), Some(Limit::Aliases));
    assert_eq!(exceeded(&chain(1, MAX_DEPTH)), Some(Limit::Depth));
}

#[test]
fn tag_directives_are_limited() {
    let text = |length| format!("%TAG !a! {}\n--- !a!b c", "x".repeat(length));
    assert_eq!(exceeded(&text(100)), None);
    assert_eq!(exceeded(&text(2000)), Some(Limit::TagDirectives));
}

#[test]
fn errors_name_the_line_and_quote_no_value() {
    for (text, expected) in [
        (
            "a: 1\nb: SECRET: x\n",
            "line 2: mapping values are not allowed",
        ),
        (
            "a: 1\nb: \"SECRET\n\n",
            "while scanning a quoted scalar in line 2",
        ),
        ("é:\n\tb: SECRET\n", "use spaces instead of tabs"),
        ("a: 1\nb: *SECRET\n", "line 2: an alias has no anchor"),
        ("a: 1\nb: &b [*b]\n", "line 2: an alias has no anchor"),
        ("a: &a 1\n---\nb: *a\n", "line 3: an alias has no anchor"),
        (
            "a: 1\nb: {{ SECRET }}\n",
            "line 2: a key is a list or a mapping",
        ),
        (
            "a: 1\n<<: SECRET\n",
            "line 2: the value of << must be a mapping",
        ),
        ("a: 1\nb: !!binary SECRET!\n", "line 2: a !!binary value"),
        ("a: 1\nb: SECRET\u{1b}\n", "line 2: control characters"),
        (
            "{}\n{}\n{\"a\": SECRET}\n",
            "JSON: expected value at line 3",
        ),
    ] {
        let message = message(text.as_bytes());
        assert!(
            message.contains(expected) && !message.contains("SECRET"),
            "{message}"
        );
    }
}

#[test]
fn syntax_error_names_an_invisible_character() {
    for (text, expected) in [
        ("a: 1\nb:\u{a0}2\nc: 3\n", "found U+00A0 in line 2"),
        (
            "a:\n  b: 1\n\u{a0} c: 2\n  d: 3\n",
            "found U+00A0 in line 3",
        ),
        ("a:\n- b\n\u{200b}- c\n", "found U+200B in line 3"),
        ("{\n\u{a0}\"a\": 1}", "line 2 column 1, found U+00A0"),
    ] {
        let message = message(text.as_bytes());
        assert!(message.ends_with(expected), "{message}");
    }
    assert!(!message("#\u{a0}\né: b: c\n".as_bytes()).contains("U+"));
    assert_eq!(value("{a: \"\u{a0}\"}"), json!({"a": "\u{a0}"}));
}

#[test]
fn utf16_is_decoded_and_invalid_bytes_are_rejected() {
    for to_bytes in [u16::to_le_bytes, u16::to_be_bytes] {
        let mut bytes: Vec<u8> = "\u{feff}a: é\n".encode_utf16().flat_map(to_bytes).collect();
        assert_eq!(parse(&bytes).unwrap(), [json!({"a": "é"})]);
        bytes.push(b'b');
        assert!(message(&bytes).starts_with("line 2 is neither UTF-8"));
    }
    assert!(message(b"a: 1\nb: caf\xe9\n").starts_with("line 2 is neither UTF-8"));
}
