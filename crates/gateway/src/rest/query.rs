//! Reads query parameters: `page[size]`, `page[number]`, `filter[…]`, `sort` and `search`. The API of OIH ignores others,
//! and the routes below `/v1` reject the ones that they do not know.

use serde_json::{Value, json};
use tidemill_types::limits::{FLOW_NAME_CHARS_MAX, PAGE_SIZE_MAX, REST_PARAMETERS_MAX};

use super::HttpError;

const PAGE_SIZE_DEFAULT: usize = 10;
/// These parameters select or guard, so an empty one must not mean "all". Pages for OIH send others empty, such as `search`.
const NEVER_EMPTY: [&str; 7] = [
    "accountId",
    "expectedRevision",
    "filter[flowId]",
    "filter[fromTemplate]",
    "filter[user]",
    "userId",
    "username",
];

/// The parameters of a query. If a name occurs several times, its last value counts.
pub struct Query {
    pairs: Vec<(String, String)>,
}

/// The number and the size of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Page {
    pub size: usize,
    /// The first page has the number 1.
    pub number: usize,
}

impl Page {
    /// Returns the number of items before this page.
    pub const fn offset(self) -> usize {
        (self.number - 1).saturating_mul(self.size)
    }

    /// Returns the object `meta` for a list with `total` items.
    pub fn meta(self, total: usize) -> Value {
        json!({
            "page": self.number,
            "perPage": self.size,
            "total": total,
            "totalPages": total.div_ceil(self.size),
        })
    }
}

impl Query {
    pub fn parse(text: &str) -> Result<Self, HttpError> {
        let decode = |text: &str| {
            percent_decode(text)
                .ok_or_else(|| HttpError::bad("the query is not UTF-8, or has an invalid escape"))
        };
        let mut pairs = Vec::new();
        for pair in text.split('&').filter(|pair| !pair.is_empty()) {
            if pairs.len() >= REST_PARAMETERS_MAX {
                return Err(HttpError::bad(format!(
                    "the query has more than {REST_PARAMETERS_MAX} parameters: send fewer at once"
                )));
            }
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let name = decode(name)?;
            if value.is_empty() && NEVER_EMPTY.contains(&name.as_str()) {
                return Err(HttpError::bad(format!(
                    "{name} is empty: give it a value, or leave it out"
                )));
            }
            pairs.push((name, decode(value)?));
        }
        Ok(Self { pairs })
    }

    /// Parses a query that may have only the parameters in `allowed`, each at most once. Otherwise, a misspelt option
    /// would silently get its default.
    pub fn parse_strictly(text: Option<&str>, allowed: &[&str]) -> Result<Self, HttpError> {
        let query = Self::parse(text.unwrap_or_default())?;
        for (index, (name, _)) in query.pairs.iter().enumerate() {
            let mut earlier = query.pairs.iter().take(index);
            let fault = if !allowed.contains(&name.as_str()) {
                "is unknown"
            } else if earlier.any(|(other, _)| other == name) {
                "is repeated"
            } else {
                continue;
            };
            return Err(HttpError::bad(format!(
                "the parameter `{name}` {fault}: the query may have `{}` at most once",
                allowed.join("` and `")
            )));
        }
        Ok(query)
    }

    /// Rejects a query for a request whose options are in its body.
    pub fn reject(query: Option<&str>) -> Result<(), HttpError> {
        match query {
            None | Some("") => Ok(()),
            Some(_) => Err(HttpError::bad(
                "this request takes no query: put its options into the body",
            )),
        }
    }

    /// Returns the value of a parameter. An empty value counts as missing.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.sent(name).filter(|value| !value.is_empty())
    }

    /// Returns the value of a parameter, even an empty one.
    pub fn sent(&self, name: &str) -> Option<&str> {
        let mut pairs = self.pairs.iter().rev();
        pairs
            .find(|(key, _)| key == name)
            .map(|(_, value)| value.as_str())
    }

    /// Returns all values of a parameter.
    pub fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        let pairs = self.pairs.iter();
        let named = pairs.filter(move |(key, value)| key == name && !value.is_empty());
        named.map(|(_, value)| value.as_str())
    }

    /// Returns the parameters with names such as `filter[status]`, without this form: `status` and its value.
    pub fn filters(&self) -> impl Iterator<Item = (&str, &str)> {
        self.pairs.iter().filter_map(|(key, value)| {
            let name = key.strip_prefix("filter[")?.strip_suffix(']')?;
            Some((name, value.as_str()))
        })
    }

    pub fn page(&self) -> Result<Page, HttpError> {
        let number = |name: &str, default: usize, most: usize| match self.get(name) {
            None => Ok(default),
            Some(text) => text
                .parse()
                .ok()
                .filter(|number| (1..=most).contains(number))
                .ok_or_else(|| {
                    HttpError::bad(format!("{name} must be a whole number from 1 to {most}"))
                }),
        };
        Ok(Page {
            size: number("page[size]", PAGE_SIZE_DEFAULT, PAGE_SIZE_MAX as usize)?,
            number: number("page[number]", 1, u32::MAX as usize)?,
        })
    }

    /// Returns the text to search for, in lower case.
    pub fn search(&self) -> Result<Option<String>, HttpError> {
        match self.get("search") {
            Some(text) if text.chars().count() > FLOW_NAME_CHARS_MAX => Err(HttpError::bad(
                format!("search has more than {FLOW_NAME_CHARS_MAX} characters"),
            )),
            text => Ok(text.map(str::to_lowercase)),
        }
    }
}

fn percent_decode(text: &str) -> Option<String> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.bytes();
    while let Some(byte) = rest.next() {
        bytes.push(match byte {
            b'+' => b' ',
            b'%' => {
                let mut digit = || char::from(rest.next()?).to_digit(16);
                u8::try_from(digit()? * 16 + digit()?).ok()?
            }
            byte => byte,
        });
    }
    String::from_utf8(bytes).ok()
}
