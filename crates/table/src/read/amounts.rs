//! Finds the numbers that calamine takes for dates, because their format has a unit without quotes, as in `0.00 EUR`,
//! or is a translation of `General`.

use calamine::Xlsx;
use tidemill_connector::Fault;

use super::unpack::Stoppable;
use crate::{faults::damaged, threads::Stop};

/// The translations of `General` that have letters of dates. A rule such as "an unknown word is no date" would be
/// wrong for `hh:mm Uhr`.
const GENERAL_NAMES: [&str; 10] = [
    "standard",
    "standaard",
    "estándar",
    "geral",
    "genel",
    "generelt",
    "yleinen",
    "allmänt",
    "normál",
    "všeobecný",
];

/// Returns for each cell of the sheet whether it has such a format. The list is empty if the workbook has none.
///
/// calamine returns either the style of a cell or its formula, so this needs a pass of its own.
pub fn find(
    workbook: &mut Xlsx<Stoppable<'_>>,
    sheet: &str,
    stop: &Stop,
) -> Result<Vec<bool>, Fault> {
    let mut cells = workbook.worksheet_cells_reader(sheet).map_err(damaged)?;
    let formats = cells
        .styles()
        .iter()
        .map(|style| style.number_format.as_ref());
    let styles: Vec<_> = formats
        .map(|format| format.is_some_and(|format| is_amount(&format.format_code)))
        .collect();
    let mut amounts = Vec::new();
    if styles.contains(&true) {
        while let Some((_, style)) = cells.next_cell_with_style_id().map_err(damaged)? {
            stop.check()?;
            amounts.push(styles.get(style) == Some(&true));
        }
    }
    Ok(amounts)
}

/// Returns whether a format shows a number, and also has letters.
fn is_amount(format: &str) -> bool {
    let rest = symbols(format).replace("general", "#");
    // In East Asia, `General` has names such as `G/標準`.
    let is_general = rest
        .strip_prefix("g/")
        .is_some_and(|name| name.starts_with(|one: char| !one.is_ascii()))
        || GENERAL_NAMES.iter().any(|name| rest.contains(*name));
    let has_digits = rest.contains(['#', '?'])
        || rest
            .match_indices('0')
            .any(|(at, _)| !rest[..at].ends_with('0') && !ends_with_seconds(&rest[..at]));
    let letters = rest.replace("e+", "").replace("e-", "");
    is_general || (has_digits && letters.contains(|one: char| one.is_ascii_alphabetic()))
}

/// Returns whether zeros after these symbols are fractions of a second. `Rs.0` is an amount of rupees.
fn ends_with_seconds(symbols: &str) -> bool {
    symbols.strip_suffix(['.', ',']).is_some_and(|rest| {
        let is_word = |one: char| one.is_alphabetic() && one != 'm';
        rest.ends_with('s') && !rest.trim_end_matches('s').ends_with(is_word)
    })
}

/// Returns the first section of a format in lower case, without literal texts, colours, conditions and locales.
fn symbols(format: &str) -> String {
    let format = format.to_ascii_lowercase();
    let (mut chars, mut symbols) = (format.chars(), String::new());
    while let Some(one) = chars.next() {
        match one {
            ';' => break,
            // Some programs write the point before fractions of a second as a literal.
            '"' => symbols.extend(
                chars
                    .by_ref()
                    .take_while(|one| *one != '"')
                    .filter(|one| *one == '.'),
            ),
            '\\' | '_' | '*' => symbols.extend(chars.next().filter(|one| *one == '.')),
            '[' => {
                let inner: String = chars.by_ref().take_while(|one| *one != ']').collect();
                if inner.chars().all(|one| "hms".contains(one)) {
                    symbols.push_str(&inner);
                }
            }
            _ => symbols.push(one),
        }
    }
    symbols
}
