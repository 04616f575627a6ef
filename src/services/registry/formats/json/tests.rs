use proptest::prelude::*;

use super::*;

fn printed(text: &str, numbers: Numbers) -> String {
    Json::parse(text).unwrap().to_text(Style {
        numbers,
        sorted: false,
    })
}

#[test]
fn numbers_are_printed_as_in_java() {
    let table = [
        (
            "12345678901234567890123",
            "12345678901234567890123",
            "12345678901234567890123",
        ),
        ("-0", "0", "0"),
        ("2.500", "2.5", "2.500"),
        ("25e2", "2500.0", "2.5E+3"),
        ("10000000.0", "1.0E7", "10000000.0"),
        ("0.00025", "2.5E-4", "0.00025"),
        ("-0.00000025", "-2.5E-7", "-2.5E-7"),
        ("-0.0", "-0.0", "0.0"),
        ("1e999", "\"Infinity\"", "1E+999"),
    ];
    for (text, double, decimal) in table {
        assert_eq!(printed(text, Numbers::Verbatim), text);
        assert_eq!(printed(text, Numbers::JavaDouble), double);
        assert_eq!(printed(text, Numbers::JavaBigDecimal), decimal);
    }
}

#[test]
fn members_keep_their_order_and_strings_are_escaped_as_in_jackson() {
    let text = r#" { "z" : 1, "a" : [ "\u001f\/\u00e9\t", { } ], "z" : null } "#;
    assert_eq!(
        printed(text, Numbers::Verbatim),
        r#"{"z":null,"a":["\u001F/é\t",{}]}"#
    );
}

#[test]
fn errors_have_a_position() {
    let deep = "[".repeat(50_000) + &"]".repeat(50_000);
    let table = [
        ("{\n  \"a\": }", "line 2 column 8"),
        ("[1] 2", "trailing characters at line 1 column 5"),
        ("[\n\"\\ud800\"]", "line 2 column"),
        (&deep, "limit of 100 levels at line 1 column 101"),
    ];
    for (text, expected) in table {
        let error = Json::parse(text).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn comments_are_blanked_outside_strings() {
    assert_eq!(
        blank_comments("/*a\nb*/\"//\\\"/*\\\\\"//c\n1 /*"),
        "   \n   \"//\\\"/*\\\\\"   \n1 /*"
    );
}

proptest! {
    #[test]
    fn the_tree_agrees_with_serde_json(text in r#"([\[\]{},: ]|"[aé]?"|"k":|-1|0\.5|true|null){1,8}"#) {
        let value = |text: &str| serde_json::from_str::<serde_json::Value>(text).ok();
        prop_assert_eq!(Json::parse(&text).ok().and_then(|json| value(&json.compact())), value(&text));
    }

    #[test]
    fn strings_survive_printing(text in any::<String>()) {
        let parsed = Json::parse(&blank_comments(&quote(&text))).unwrap();
        prop_assert_eq!(parsed.as_str(), Some(&*text));
    }
}
