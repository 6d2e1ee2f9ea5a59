//! Reads the settings of Python code from files and from the command line.

use std::path::Path;

use serde_json::{Map, Number, Value};
use tidemill_expression::lost_integer;
use tidemill_types::limits::CODE_SETTINGS_BYTES_MAX;

use crate::{failure::Failure, input};

#[cfg(test)]
mod tests;

/// Reads settings from a file, or from stdin for `-`. The file is TOML if its name ends with `.toml`, otherwise JSON.
pub fn read_file(name: &str) -> Result<Map<String, Value>, Failure> {
    let bytes = input::read(name, CODE_SETTINGS_BYTES_MAX)?;
    let is_toml = Path::new(name)
        .extension()
        .is_some_and(|extension| extension == "toml");
    let settings = if bytes.len() > CODE_SETTINGS_BYTES_MAX {
        Err(format!("more than {CODE_SETTINGS_BYTES_MAX} bytes"))
    } else if is_toml {
        from_toml(&bytes)
    } else {
        from_json(&bytes)
    };
    settings.map_err(|reason| Failure::usage(format!("{name}: {reason}")))
}

fn from_json(bytes: &[u8]) -> Result<Map<String, Value>, String> {
    match serde_json::from_slice(bytes) {
        Ok(Value::Object(settings)) => match lost_integer(bytes) {
            Some(integer) => Err(format!(
                "{}: an integer may have 64 bits; put a longer one in quotes",
                name_of(integer, &settings)
            )),
            None => Ok(settings),
        },
        Ok(_) => Err("settings must be a JSON object, such as {\"region\": \"eu\"}".to_owned()),
        Err(error) => Err(format!("not JSON: {error}")),
    }
}

/// Returns the name of the setting with an integer that was rounded. The integer itself may be a secret.
fn name_of<'a>(integer: &str, settings: &'a Map<String, Value>) -> &'a str {
    fn has(value: &Value, rounded: Option<f64>) -> bool {
        match value {
            Value::Number(number) => number.as_f64() == rounded,
            Value::Array(items) => items.iter().any(|item| has(item, rounded)),
            Value::Object(fields) => fields.values().any(|field| has(field, rounded)),
            _ => false,
        }
    }
    let rounded = integer.parse().ok();
    let found = settings.iter().find(|(_, value)| has(value, rounded));
    found.map_or("a setting", |(name, _)| name.as_str())
}

fn from_toml(bytes: &[u8]) -> Result<Map<String, Value>, String> {
    let text = str::from_utf8(bytes).map_err(|error| error.to_string())?;
    let table: toml::Table = text.parse().map_err(|error: toml::de::Error| {
        // The complete error would repeat the line, which may contain a secret.
        let before = error.span().and_then(|span| text.get(..span.start));
        let line = before.map_or(1, |before| before.matches('\n').count() + 1);
        format!("not TOML: line {line}: {}", error.message())
    })?;
    let settings = table.into_iter();
    settings
        .map(|(name, value)| Ok((name, to_json(value)?)))
        .collect()
}

/// Converts a value to JSON. Dates and times become texts.
fn to_json(value: toml::Value) -> Result<Value, String> {
    Ok(match value {
        toml::Value::String(text) => text.into(),
        toml::Value::Integer(number) => number.into(),
        toml::Value::Boolean(flag) => flag.into(),
        toml::Value::Datetime(mut moment) => {
            // TOML may leave out the seconds, but RFC 3339 has them.
            if let Some(time) = &mut moment.time {
                time.second.get_or_insert(0);
            }
            moment.to_string().into()
        }
        toml::Value::Float(number) => Number::from_f64(number)
            .map(Value::Number)
            .ok_or_else(|| format!("{number} is no JSON"))?,
        toml::Value::Array(items) => {
            let items = items.into_iter().map(to_json);
            Value::Array(items.collect::<Result<_, _>>()?)
        }
        toml::Value::Table(table) => {
            let fields = table.into_iter();
            let fields = fields.map(|(name, value)| Ok::<_, String>((name, to_json(value)?)));
            Value::Object(fields.collect::<Result<_, _>>()?)
        }
    })
}

/// Parses `NAME=VALUE`. The value is JSON, or else a text.
pub fn assignment(text: &str) -> Result<(String, Value), String> {
    let (name, value) = text
        .split_once('=')
        .filter(|(name, _)| !name.is_empty())
        .ok_or("must be NAME=VALUE, such as region=eu")?;
    let parsed = match serde_json::from_str(value) {
        Ok(_) if lost_integer(value.as_bytes()).is_some() => {
            return Err(format!(
                "{name}: an integer may have 64 bits; send a longer one as text: {name}='\"…\"'"
            ));
        }
        Ok(json) => json,
        Err(_) => value.into(),
    };
    Ok((name.to_owned(), parsed))
}
