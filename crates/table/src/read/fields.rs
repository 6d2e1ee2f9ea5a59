//! The fields of `read`.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::Value;

use super::columns::Type;
use crate::{
    charset::Charset,
    format::{Decimal, Delimiter, Format},
};

/// Fields that the file's format does not have are ignored, because one node may get files of several formats.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Fields {
    pub path: Option<String>,
    pub if_unchanged: Option<String>,
    pub attachment: Option<String>,
    pub format: Option<Format>,
    pub delimiter: Option<Delimiter>,
    pub charset: Option<Charset>,
    pub header: Option<Header>,
    pub skip: Option<u32>,
    pub sheet: Option<String>,
    #[serde(default)]
    pub columns: BTreeMap<String, Type>,
    pub decimal: Option<Decimal>,
}

#[derive(Deserialize)]
#[serde(try_from = "Value")]
pub enum Header {
    FirstRow,
    Numbered,
    Named(Vec<String>),
}

impl TryFrom<Value> for Header {
    type Error = &'static str;

    fn try_from(value: Value) -> Result<Self, Self::Error> {
        let are_different =
            |names: &[String]| names.iter().collect::<BTreeSet<_>>().len() == names.len();
        match value {
            Value::Bool(true) => Ok(Self::FirstRow),
            Value::Bool(false) => Ok(Self::Numbered),
            other => match Vec::deserialize(other) {
                Ok(names) if !names.is_empty() && are_different(&names) => Ok(Self::Named(names)),
                _ => Err("must be true, false, or a list of different names"),
            },
        }
    }
}
