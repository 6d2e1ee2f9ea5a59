use serde_json::json;

use super::*;

fn map(value: Value) -> Map<String, Value> {
    match value {
        Value::Object(map) => map,
        other => panic!("{other} is no object"),
    }
}

#[test]
fn settings_are_read_from_toml_and_json() {
    let folder = tempfile::tempdir().unwrap();
    let read = |name: &str, text: &str| {
        let path = folder.path().join(name);
        std::fs::write(&path, text).unwrap();
        read_file(&path.display().to_string())
    };
    let toml = "count = 1\nratio = 0.5\nday = 2027-01-02\n[crm]\nhosts = [\"a\", \"b\"]\n";
    let expected =
        json!({"count": 1, "ratio": 0.5, "day": "2027-01-02", "crm": {"hosts": ["a", "b"]}});
    assert_eq!(read("a.toml", toml).unwrap(), map(expected.clone()));
    assert_eq!(
        read("a.json", &expected.to_string()).unwrap(),
        map(expected)
    );
    assert_eq!(read("a.toml", "at = 14:30").unwrap()["at"], "14:30:00");
    for (name, text, reason) in [
        ("a.json", "[1]", "must be a JSON object"),
        ("a.json", "{\"token\": secret}", "not JSON"),
        ("a.toml", "a = 1\ntoken = secret\n", "not TOML: line 2"),
        ("a.toml", "a = nan", "NaN is no JSON"),
        (
            "a.json",
            "{\"b\": 1, \"c\": [{\"d\": 123456789012345678901234567890}]}",
            "c: an integer may have 64 bits",
        ),
        (
            "a.json",
            &" ".repeat(CODE_SETTINGS_BYTES_MAX + 1),
            "more than",
        ),
    ] {
        let failure = read(name, text).unwrap_err();
        let message = failure.message();
        assert!(message.contains(reason), "{message}");
        assert!(!message.contains("secret"), "{message}");
    }
}

#[test]
fn assigned_value_is_json_or_else_a_text() {
    for (text, name, value) in [
        ("a=1", "a", json!(1)),
        ("a=\"1\"", "a", json!("1")),
        ("a=eu", "a", json!("eu")),
        ("a=", "a", json!("")),
        ("a=b=c", "a", json!("b=c")),
        ("a={\"b\": [null]}", "a", json!({"b": [null]})),
    ] {
        assert_eq!(assignment(text), Ok((name.to_owned(), value)), "{text}");
    }
    assert!(assignment("a").is_err() && assignment("=1").is_err());
    let rounded = assignment("n=123456789012345678901234567890").unwrap_err();
    assert!(rounded.starts_with("n: an integer may have 64 bits"));
    let text = assignment("n=\"123456789012345678901234567890\"").unwrap();
    assert_eq!(text.1, json!("123456789012345678901234567890"));
}
