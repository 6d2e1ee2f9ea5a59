//! Shows a form as HTML, and reads what a person has entered.

use serde_json::{Map, Value};
use tidemill_flow::{FieldType, lost_integer};
use tidemill_proto::v1::FormField;

use super::words::Words;
use crate::{pages::Html, rest::Query};

/// Adds an input for each field. It contains what the person has `entered` before, or else the default.
pub(super) fn inputs(
    mut html: Html,
    words: &Words,
    fields: &[FormField],
    entered: Option<&Query>,
) -> Html {
    for field in fields {
        let value = match entered {
            Some(entered) => entered.get(&field.name).unwrap_or_default().to_owned(),
            None => serde_json::from_str(&field.default_json)
                .unwrap_or_else(|_| field.default_json.clone()),
        };
        let kind = FieldType::named(&field.r#type);
        html = match kind {
            Some(FieldType::Boolean) => {
                html = label(html.raw("<fieldset><legend>"), words, field).raw("</legend>");
                for (choice, word) in [("true", words.yes), ("false", words.no)] {
                    let input = html.raw("<label class=\"choice\"><input type=\"radio\"");
                    html = named(input, field)
                        .raw(if value == choice { " checked" } else { "" })
                        .raw(" value=\"")
                        .raw(choice)
                        .raw("\">")
                        .text(word)
                        .raw("</label>");
                }
                html.raw("</fieldset>")
            }
            Some(FieldType::Number | FieldType::Integer) => {
                // An input for numbers would swallow the comma of `150,50` while somebody types it.
                let input = label(html.raw("<label>"), words, field).raw("<input type=\"text\"");
                let value = match entered {
                    Some(_) => value,
                    None => value.replace('.', words.decimal_mark),
                };
                named(input, field)
                    .raw(" value=\"")
                    .text(&value)
                    .raw("\"></label>")
            }
            Some(FieldType::String | FieldType::Object | FieldType::Array) | None => {
                let input = label(html.raw("<label>"), words, field).raw("<textarea rows=\"2\"");
                named(input, field)
                    .raw(">")
                    .text(&value)
                    .raw("</textarea></label>")
            }
        };
    }
    html
}

/// Adds the description of a field, or else its name.
fn label(html: Html, words: &Words, field: &FormField) -> Html {
    let format = match FieldType::named(&field.r#type) {
        Some(FieldType::Object | FieldType::Array) => " (JSON)",
        Some(FieldType::Number) => words.number,
        _ => "",
    };
    html.text(shown_name(field))
        .text(format)
        .text(if field.optional { words.optional } else { "" })
}

fn shown_name(field: &FormField) -> &str {
    match field.description.as_str() {
        "" => &field.name,
        description => description,
    }
}

fn named(html: Html, field: &FormField) -> Html {
    html.raw(" name=\"")
        .text(&field.name)
        .raw(if is_required(field) {
            "\" required"
        } else {
            "\""
        })
}

fn is_required(field: &FormField) -> bool {
    !field.optional && field.default_json.is_empty()
}

/// Returns the entered values as a JSON object. Empty inputs without a default are left out.
/// Fails with the label of the first wrong field.
pub(super) fn read<'f>(
    words: &Words,
    fields: &'f [FormField],
    entered: &Query,
) -> Result<Value, &'f str> {
    let mut members = Map::new();
    for field in fields {
        // The page shows the default. If a person has deleted it, the answer must not contain it.
        let text = entered
            .sent(&field.name)
            .filter(|text| !text.is_empty() || !field.default_json.is_empty());
        let value = match text {
            None if !is_required(field) => continue,
            text => FieldType::named(&field.r#type).zip(text),
        };
        let value = value.and_then(|(kind, text)| value_of(words, kind, text));
        members.insert(field.name.clone(), value.ok_or_else(|| shown_name(field))?);
    }
    Ok(Value::Object(members))
}

fn value_of(words: &Words, kind: FieldType, text: &str) -> Option<Value> {
    if kind == FieldType::String {
        // Browsers send each line break as two characters.
        return Some(text.replace("\r\n", "\n").into());
    }
    let is_number = matches!(kind, FieldType::Number | FieldType::Integer);
    let mark = if is_number { words.decimal_mark } else { "." };
    // In German, `1.500` is one thousand five hundred.
    if mark != "." && text.contains('.') {
        return None;
    }
    let text = &text.replace(mark, ".");
    if lost_integer(text.as_bytes()).is_some() {
        return None;
    }
    // Browsers also send numbers that JSON does not have, such as `007` and `.5`.
    let value = serde_json::from_str(text).ok();
    let value = value.or_else(|| text.parse::<i64>().ok().map(Value::from));
    let value = value.or_else(|| text.parse::<f64>().ok().map(Value::from));
    value.filter(|value| kind.admits(value))
}

#[cfg(test)]
mod tests {
    use axum::http::{HeaderMap, header::ACCEPT_LANGUAGE};
    use serde_json::json;

    use super::*;

    fn field(name: &str, kind: &str) -> FormField {
        FormField {
            name: name.to_owned(),
            r#type: kind.to_owned(),
            ..FormField::default()
        }
    }

    #[test]
    fn entered_texts_get_the_types_of_their_fields() {
        let optional = FormField {
            optional: true,
            ..field("note", "string")
        };
        let fields = [field("ok", "boolean"), field("sum", "number"), optional];
        for (sent, expected) in [
            ("ok=true&sum=.5&note=", Ok(json!({"ok": true, "sum": 0.5}))),
            (
                "ok=false&sum=007&note=1%0D%0A2&other=1",
                Ok(json!({"ok": false, "sum": 7, "note": "1\n2"})),
            ),
            ("sum=1", Err("ok")),
            ("ok=true&sum=12345678901234567890123", Err("sum")),
            ("ok=1&sum=1", Err("ok")),
            ("ok=true&sum=NaN", Err("sum")),
            ("ok=true&sum=150%2C50", Err("sum")),
        ] {
            let entered = Query::parse(sent).expect("a form");
            let english = Words::of(&HeaderMap::new());
            assert_eq!(read(english, &fields, &entered), expected, "{sent}");
        }
    }

    #[test]
    fn german_page_has_numbers_with_a_comma() {
        let wanted = (ACCEPT_LANGUAGE, "de".parse().expect("a header"));
        let german = Words::of(&HeaderMap::from_iter([wanted]));
        let fields = [FormField {
            default_json: "1.125".to_owned(),
            ..field("sum", "number")
        }];
        let page = inputs(Html::default(), german, &fields, None);
        assert!(page.0.contains("value=\"1,125\""));
        for (sent, expected) in [
            ("sum=150%2C50", Ok(json!({"sum": 150.5}))),
            ("sum=1.500", Err("sum")),
        ] {
            let entered = Query::parse(sent).expect("a form");
            assert_eq!(read(german, &fields, &entered), expected, "{sent}");
        }
    }

    #[test]
    fn texts_of_authors_and_people_are_escaped() {
        const EVIL: &str = "\"></textarea><script>";
        let fields = ["string", "number", "boolean"].map(|kind| FormField {
            description: EVIL.to_owned(),
            default_json: json!(EVIL).to_string(),
            ..field(EVIL, kind)
        });
        let entered = Query::parse(&format!("{EVIL}={EVIL}")).expect("a form");
        for entered in [None, Some(&entered)] {
            let words = Words::of(&HeaderMap::new());
            let html = inputs(Html::default(), words, &fields, entered).0;
            assert!(!html.contains("<script"), "{html}");
            assert_eq!(html.matches("&quot;&gt;&lt;/textarea").count(), 9, "{html}");
        }
    }

    #[test]
    fn deleted_default_does_not_come_back() {
        let fields = [FormField {
            default_json: r#""fine""#.into(),
            ..field("note", "string")
        }];
        let entered = Query::parse("note=").expect("a form");
        let english = Words::of(&HeaderMap::new());
        assert_eq!(read(english, &fields, &entered), Ok(json!({"note": ""})));
    }
}
