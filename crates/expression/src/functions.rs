//! The function library, one module for each topic. Each function charges fuel before it does the work. The same
//! arguments always give the same result: the parser rejects functions such as `$random`, and the current time is part
//! of the limits.

mod aggregate;
mod array;
mod calendar;
mod date_picture;
mod date_text;
mod encoding;
mod format_number;
mod higher_order;
mod integer_picture;
mod json;
mod matching;
mod numerals;
mod numeric;
mod object;
mod string;
mod time;

use std::fmt;
use std::sync::LazyLock;

use crate::error::Result;
use crate::evaluator::{Arguments, Evaluator};
use crate::signature::Signature;
use crate::value::Value;

type Call = for<'a> fn(&mut Evaluator<'a>, Arguments<'a>) -> Result<Value<'a>>;

/// A library function.
pub(crate) struct Builtin {
    pub name: &'static str,
    pub signature: Signature,
    /// Number of arguments that functions such as `$map` pass to it.
    pub arity: usize,
    pub call: Call,
}

impl fmt::Debug for Builtin {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Builtin").field(&self.name).finish()
    }
}

/// Returns the function with this name. The name does not include the `$`.
pub(crate) fn find(name: &str) -> Option<&'static Builtin> {
    let index = BUILTINS
        .binary_search_by(|builtin| builtin.name.cmp(name))
        .ok()?;
    BUILTINS.get(index)
}

/// Returns the names of all library functions, without their `$`.
pub fn names() -> impl Iterator<Item = &'static str> {
    BUILTINS.iter().map(|builtin| builtin.name)
}

/// Rejects a call with a picture or time zone that can never work. A picture is the format of a number or date, such as
/// `[Y]-[M]`. `arguments` has the string literals; all other arguments are `None`.
pub(crate) fn check_call(name: &str, arguments: &[Option<String>]) -> Result<()> {
    let argument = |index: usize| arguments.get(index).and_then(Option::as_deref);
    // These functions expect a number first. If the first argument is a string, it is the picture, and the context is
    // the number.
    let takes_number = matches!(name, "formatInteger" | "formatNumber" | "fromMillis");
    let first = usize::from(name != "now" && !(takes_number && argument(0).is_some()));
    let picture = argument(first);
    match name {
        "formatInteger" | "parseInteger" => picture.map_or(Ok(()), integer_picture::check),
        // The third argument can change the meaning of characters in the picture, so only calls without it are checked.
        "formatNumber" if arguments.len() <= first + 1 => {
            picture.map_or(Ok(()), format_number::check)
        }
        "now" | "fromMillis" => {
            picture.map_or(Ok(()), time::check_picture)?;
            argument(first + 1).map_or(Ok(()), time::check_zone)
        }
        "toMillis" => picture.map_or(Ok(()), time::check_reading),
        _ => Ok(()),
    }
}

static BUILTINS: LazyLock<Vec<Builtin>> = LazyLock::new(|| {
    let mut builtins: Vec<Builtin> = table()
        .into_iter()
        .map(|(name, signature, arity, call)| Builtin {
            name,
            signature: Signature::parse(signature)
                .expect("the signatures of the library are well formed"),
            arity,
            call,
        })
        .collect();
    builtins.sort_by_key(|builtin| builtin.name);
    builtins
});

fn table() -> Vec<(&'static str, &'static str, usize, Call)> {
    vec![
        ("abs", "<n-:n>", 1, numeric::abs),
        ("append", "<xx:a>", 2, array::append),
        ("assert", "<bs?:x>", 2, object::assert),
        ("average", "<a<n>:n>", 1, aggregate::average),
        ("base64decode", "<s-s?:s>", 1, encoding::base64_decode),
        ("base64encode", "<s-:s>", 1, encoding::base64_encode),
        ("boolean", "<x-:b>", 1, object::boolean),
        ("ceil", "<n-:n>", 1, numeric::ceil),
        ("clone", "<(oa)-:o>", 1, object::clone),
        ("contains", "<s-(sf):b>", 2, matching::contains),
        ("count", "<a:n>", 1, aggregate::count),
        ("decodeUrl", "<s-:s>", 1, encoding::decode_url),
        (
            "decodeUrlComponent",
            "<s-:s>",
            1,
            encoding::decode_url_component,
        ),
        ("distinct", "<x:x>", 1, array::distinct),
        ("each", "<o-f:a>", 2, higher_order::each),
        ("encodeUrl", "<s-:s>", 1, encoding::encode_url),
        (
            "encodeUrlComponent",
            "<s-:s>",
            1,
            encoding::encode_url_component,
        ),
        ("error", "<s?:x>", 1, object::error),
        ("exists", "<x:b>", 1, object::exists),
        ("filter", "<af>", 2, higher_order::filter),
        ("floor", "<n-:n>", 1, numeric::floor),
        ("formatBase", "<n-n?:s>", 2, numeric::format_base),
        (
            "formatInteger",
            "<n-s:s>",
            2,
            integer_picture::format_integer,
        ),
        ("formatNumber", "<n-so?:s>", 3, format_number::format_number),
        ("fromMillis", "<n-s?s?:s>", 3, time::from_millis),
        ("join", "<a<s>s?:s>", 2, string::join),
        ("keys", "<x-:a<s>>", 1, object::keys),
        ("length", "<s-:n>", 1, string::length),
        ("lookup", "<x-s:x>", 2, object::lookup),
        ("lowercase", "<s-:s>", 1, string::lowercase),
        ("map", "<af>", 2, higher_order::map),
        ("match", "<s-f<s:o>n?:a<o>>", 3, matching::find_matches),
        ("max", "<a<n>:n>", 1, aggregate::max),
        ("merge", "<a<o>:o>", 1, object::merge),
        ("millis", "<:n>", 0, time::millis),
        ("min", "<a<n>:n>", 1, aggregate::min),
        ("not", "<x-:b>", 1, object::not),
        ("now", "<s?s?:s>", 2, time::now),
        ("number", "<(nsb)-:n>", 1, numeric::number),
        ("pad", "<s-ns?:s>", 3, string::pad),
        ("parse", "<s-:x>", 1, json::parse),
        ("parseInteger", "<s-s:n>", 2, integer_picture::parse_integer),
        ("power", "<n-n:n>", 2, numeric::power),
        ("reduce", "<afj?:j>", 3, higher_order::reduce),
        ("replace", "<s-(sf)(sf)n?:s>", 4, matching::replace),
        ("reverse", "<a:a>", 1, array::reverse),
        ("round", "<n-n?:n>", 2, numeric::round),
        ("sift", "<o-f?:o>", 2, higher_order::sift),
        ("single", "<af?>", 2, higher_order::single),
        ("sort", "<af?:a>", 2, higher_order::sort),
        ("split", "<s-(sf)n?:a<s>>", 3, matching::split),
        ("spread", "<x-:a<o>>", 1, object::spread),
        ("sqrt", "<n-:n>", 1, numeric::sqrt),
        ("string", "<x-b?:s>", 1, string::string),
        ("substring", "<s-nn?:s>", 3, string::substring),
        ("substringAfter", "<s-s:s>", 2, string::substring_after),
        ("substringBefore", "<s-s:s>", 2, string::substring_before),
        ("sum", "<a<n>:n>", 1, aggregate::sum),
        ("toMillis", "<s-s?:n>", 2, time::to_millis),
        ("trim", "<s-:s>", 1, string::trim),
        ("type", "<x:s>", 1, object::kind),
        ("uppercase", "<s-:s>", 1, string::uppercase),
        ("zip", "<a+>", 0, array::zip),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The check of [`work`](crate::work) panics if a function reads the text without paying for it.
    #[test]
    fn large_text_costs_fuel_in_every_argument() {
        let input = serde_json::json!({"text": "ab cd ".repeat(30_000)});
        let limits = crate::Limits::transform().at(0);
        let mut lists = vec![String::new()];
        let mut unpaid = Vec::new();
        for _ in 0..4 {
            let longer = |list: &String| ["text", "1", "'0'"].map(|last| format!("{list},{last}"));
            lists = lists.iter().flat_map(longer).collect();
            for list in lists
                .iter()
                .filter(|list| list.matches("text").count() == 1)
            {
                for builtin in BUILTINS.iter() {
                    let call = format!("${}({})", builtin.name, &list[1..]);
                    let run = || {
                        crate::Expression::parse(&call)
                            .map(|parsed| parsed.evaluate(&input, &[], &limits).is_ok())
                    };
                    if std::panic::catch_unwind(run).is_err() {
                        unpaid.push(call);
                    }
                }
            }
        }
        assert!(unpaid.is_empty(), "{unpaid:?}");
    }

    #[test]
    fn calls_txt_calls_every_library_function() {
        let calls = include_str!("../tests/calls/calls.txt");
        for builtin in BUILTINS.iter() {
            assert!(
                calls.contains(&format!("${}(", builtin.name)),
                "{} is missing in tests/calls/calls.txt",
                builtin.name
            );
        }
    }
}
