//! Knows the places of a statement at which a list means its JSON. Everywhere else, a database would silently take it for
//! one text, as in `name <> :a`. So a form that this module does not know is rejected.

use std::collections::{HashMap, HashSet};

use super::{is, is_structured};

/// The first argument of these functions is a JSON document. Their other arguments are texts, like those of `JSON_ARRAY`.
const FIRST_IS_JSON: &str = "JSON_ARRAY_APPEND JSON_ARRAY_INSERT JSON_COMPACT JSON_CONTAINS_PATH JSON_DEPTH JSON_DETAILED \
    JSON_EXISTS JSON_EXTRACT JSON_INSERT JSON_KEYS JSON_LENGTH JSON_LOOSE JSON_NORMALIZE JSON_PRETTY JSON_QUERY \
    JSON_REMOVE JSON_REPLACE JSON_SEARCH JSON_SET JSON_TABLE JSON_TYPE JSON_VALID JSON_VALUE";
/// All arguments of these functions are JSON documents. `OF` is the end of `MEMBER OF`.
const ALL_ARE_JSON: &str = "JSON_ARRAY_INTERSECT JSON_CONTAINS JSON_EQUALS JSON_MERGE JSON_MERGE_PATCH \
    JSON_MERGE_PRESERVE JSON_OVERLAPS JSON_SCHEMA_VALID OF";
/// These functions return the JSON of their argument, so the place of their result decides.
const PASS_ON: &str = "CAST COALESCE CONVERT IFNULL LCASE LOWER ROW TRIM UCASE UPPER";
const EQUALITIES: &str = "= <> != <=>";
/// No operator stands before a value that follows one of these.
const STARTS: &str = "( , AND ELSE HAVING NOT ON OR RETURNING SELECT THEN WHEN WHERE";
/// No operator stands after a value that precedes one of these.
const ENDS: &str =
    ") , ; AND AS ELSE END FROM LIMIT ON OR ORDER RETURNING THEN UNION USING WHEN WHERE";
/// Maximum number of brackets, casts and CASEs around a list. It keeps the work linear.
const DEPTH_MAX: usize = 16;

/// The part of a statement, as far as it matters for lists.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Clause {
    #[default]
    Other,
    Insert,
    /// After the VALUES of an INSERT.
    Rows,
    /// After SELECT or RETURNING.
    Results,
    /// Up to the `=` of an assignment.
    Column,
    /// After it.
    Assigned,
}

/// Where a token stands. A bracket itself stands outside.
#[derive(Clone, Copy, Default)]
struct Place {
    /// The index of the bracket or CASE around it.
    opener: Option<usize>,
    /// The number of commas since then.
    argument: usize,
    clause: Clause,
}

struct Tokens<'a> {
    texts: &'a [&'a str],
    places: Vec<Place>,
    /// The index of the end of each bracket and CASE.
    ends: HashMap<usize, usize>,
    /// Each column that is set to a parameter, with that parameter.
    assignments: HashSet<(String, &'a str)>,
    /// The words after HAVING. In MySQL, they may name a result.
    having: HashSet<String>,
}

/// Returns the names of the parameters that would be texts. `parts` are the tokens without spaces and comments.
pub fn used_as_text(parts: &[&str]) -> HashSet<String> {
    let is_sign = |part: &str| part.len() == 1 && "<>=!".contains(part);
    let joined = parts.chunk_by(|one, next| is_sign(one) && is_sign(next));
    let joined: Vec<String> = joined.map(<[&str]>::concat).collect();
    let texts: Vec<&str> = joined.iter().map(String::as_str).collect();
    let tokens = Tokens::new(&texts);
    let names = texts.iter().enumerate().filter_map(|(index, text)| {
        let name = text
            .strip_prefix(':')
            .filter(|name| !matches!(*name, "" | ":"))?;
        (!tokens.means_json(index)).then(|| name.to_owned())
    });
    names.collect()
}

impl<'a> Tokens<'a> {
    fn new(texts: &'a [&'a str]) -> Self {
        let having = texts.iter().skip_while(|text| !is(text, "HAVING"));
        let mut all = Self {
            texts,
            places: Vec::new(),
            ends: HashMap::new(),
            assignments: HashSet::new(),
            having: having.skip(1).map(|text| column(text)).collect(),
        };
        let mut place = Place::default();
        for (index, &text) in texts.iter().enumerate() {
            let before = all.before(index);
            // In MySQL, a column may have the name of a keyword.
            let is_name = is(before, ". AS") || place.clause == Clause::Column;
            if let Some(opener) = place.opener
                && (is(text, ") ]") || (is(text, "END") && !is_name && is(texts[opener], "CASE")))
            {
                all.ends.insert(opener, index);
                place = all.places[opener];
            }
            all.places.push(place);
            if is(text, "( [") || (is(text, "CASE") && !is_name) {
                place = Place {
                    opener: Some(index),
                    ..Place::default()
                };
                continue;
            }
            place.argument += usize::from(text == ",");
            place.clause = match (place.clause, &*text.to_ascii_uppercase()) {
                (Clause::Column, "=") => {
                    all.assignments.insert((column(before), all.at(index + 1)));
                    Clause::Assigned
                }
                (Clause::Assigned, ",") => Clause::Column,
                (clause, _) if is_name => clause,
                (_, "SET") => Clause::Column,
                (_, "UPDATE") if is(before, "KEY") => Clause::Column,
                (Clause::Other, "INSERT" | "REPLACE") => Clause::Insert,
                (Clause::Insert, "VALUES" | "VALUE") => Clause::Rows,
                (_, "SELECT" | "RETURNING") => Clause::Results,
                (_, "FROM") if !is(before, "DISTINCT") => Clause::Other,
                (_, "WHERE" | "ON" | "HAVING" | "GROUP" | "ORDER" | "WHEN") => Clause::Other,
                (clause, _) => clause,
            };
        }
        all
    }

    /// Follows a parameter outwards, until its value is stored, returned, or read as JSON.
    fn means_json(&self, parameter: usize) -> bool {
        let (mut first, mut last) = (parameter, parameter);
        for _ in 0..DEPTH_MAX {
            if self.at(last + 1) != ")" && is_structured(&self.texts[last + 1..]) {
                return true;
            }
            if is(self.at(last + 1), ":: COLLATE") && last + 2 < self.texts.len() {
                last += 2;
                continue;
            }
            match (self.starts(first), self.ends(last)) {
                (true, true) => {}
                (true, false) => return self.is_tested_after(last, parameter),
                (false, true) => return self.is_tested_before(first, parameter),
                (false, false) => return false,
            }
            let (before, place) = (self.before(first), self.places[first]);
            if before == "=" {
                return true;
            }
            let is_result = place.clause == Clause::Results && is(before, ", SELECT RETURNING");
            let Some(opener) = place.opener else {
                let name = self.at(last + 1 + usize::from(is(self.at(last + 1), "AS")));
                let is_used = !is(name, ENDS) && self.having.contains(&column(name));
                return is_result && !is_used;
            };
            if is_result && self.places[opener].clause == Clause::Insert {
                return true;
            }
            let Some(&end) = self.ends.get(&opener) else {
                return false;
            };
            if is(self.at(opener), "CASE") && is(before, "THEN ELSE") {
                (first, last) = (opener, end);
                continue;
            }
            if self.at(opener) != "(" || !is(before, "( ,") || place.clause != Clause::Other {
                return false;
            }
            let (function, is_first) = (self.before(opener), place.argument == 0);
            let is_row = self.places[opener].clause == Clause::Rows;
            if is_row || is(function, ALL_ARE_JSON) || (is_first && is(function, FIRST_IS_JSON)) {
                return true;
            }
            let passes_on =
                is(function, PASS_ON) || is(function, if is_first { "NULLIF" } else { "IF" });
            let only_groups =
                is(function, STARTS) || is(function, EQUALITIES) || is(function, "FROM");
            if !passes_on && !only_groups {
                return false;
            }
            (first, last) = (opener - usize::from(passes_on), end);
        }
        false
    }

    /// Returns whether `IS NULL`, or a comparison with JSON, follows a value.
    fn is_tested_after(&self, last: usize, parameter: usize) -> bool {
        let operator = self.at(last + 1);
        let mut other = last + 2;
        if is(operator, "IS") {
            other += usize::from(is(self.at(other), "NOT"));
            if !is(self.at(other), "DISTINCT") {
                return is(self.at(other), "NULL");
            }
            other += 2;
        } else if !is(operator, EQUALITIES) {
            return false;
        }
        self.is_json(other, parameter)
    }

    /// Returns whether a comparison with JSON precedes a value.
    fn is_tested_before(&self, first: usize, parameter: usize) -> bool {
        let mut other = first.saturating_sub(2);
        if is(self.at(other), "DISTINCT") {
            other = other.saturating_sub(if is(self.before(other), "NOT") { 3 } else { 2 });
        } else if !is(self.before(first), EQUALITIES) {
            return false;
        }
        if self.at(other) == ")" {
            let opener = self.places[other.saturating_sub(1)].opener;
            other = opener.unwrap_or(other).saturating_sub(1);
        }
        self.is_json(other, parameter)
    }

    /// Returns whether the operand that begins here is `'[]'`, or a column in which the statement stores this parameter.
    fn is_json(&self, mut index: usize, parameter: usize) -> bool {
        if is(self.at(index), PASS_ON) && self.at(index + 1) == "(" {
            index += 2;
        }
        if self.at(index + 1) == "." {
            index += 2;
        }
        let assignment = (column(self.at(index)), self.texts[parameter]);
        self.at(index) == "'[]'" || self.assignments.contains(&assignment)
    }

    fn starts(&self, first: usize) -> bool {
        let before = self.before(first);
        is(before, STARTS) || (before == "=" && self.places[first - 1].clause == Clause::Column)
    }

    fn ends(&self, last: usize) -> bool {
        let ends_at = |next, words| next == self.texts.len() || is(self.at(next), words);
        // The name of a result needs no AS.
        let has_name = self.places[last].clause == Clause::Results
            && self.at(last + 1).starts_with(char::is_alphabetic)
            && ends_at(last + 2, ") , ; FROM UNION");
        has_name || ends_at(last + 1, ENDS)
    }

    fn at(&self, index: usize) -> &'a str {
        self.texts.get(index).copied().unwrap_or_default()
    }

    fn before(&self, index: usize) -> &'a str {
        index.checked_sub(1).map_or("", |index| self.at(index))
    }
}

/// Returns the same text for all spellings of a column. Databases allow 64 characters.
fn column(token: &str) -> String {
    let name: String = token.chars().take(66).collect();
    name.trim_matches(['"', '`']).to_ascii_uppercase()
}

#[cfg(test)]
mod tests {
    use crate::{dialect::Dialect, session::Access, statement::Statement};

    fn is_text(sql: &str) -> bool {
        let statement = Statement::read(sql, Dialect::MySql, Access::Change).unwrap();
        statement.texts.contains("a")
    }

    #[test]
    fn list_is_a_text_at_every_unknown_place() {
        for condition in [
            "b <> :a",
            "NOT (:a)=-b;",
            "lower(trim(:a::text)) != b AND c",
            "b NOT LIKE '%' || :a",
            "b NOT LIKE concat('%', :a, '%')",
            "b IS DISTINCT FROM :a",
            "b BETWEEN 'a' AND :a",
            "b >= CAST(:a AS CHAR)",
            "(b, c) <> (:a, 1)",
            "EXISTS (SELECT 1 FROM u WHERE b = (SELECT :a))",
            "b <> IF(c, :a, '')",
            "b <> (SELECT IF(c AND d, '', :a) FROM u)",
            "b NOT IN (SELECT x FROM (SELECT 1, :a AS x) u)",
            "FIELD(b, :a) = 0",
            "NULLIF(b, :a) IS NULL",
            "NOT JSON_CONTAINS(b, JSON_ARRAY(:a))",
            "NOT JSON_CONTAINS(b, CAST(JSON_ARRAY(:a) AS JSON))",
            "JSON_SEARCH(b, 'one', :a) IS NULL",
            "JSON_LENGTH(IF(:a, b, c))",
            "CASE b WHEN 'x' THEN 1 WHEN :a THEN 2 END",
            "CASE lower(:a) WHEN b THEN 1 END",
            "b <> CASE WHEN c IS NULL OR d THEN :a ELSE '' END",
            "(CASE WHEN c THEN CASE WHEN d THEN :a END END) <> b",
            "b ORDER BY c, :a",
            "b <> :a COLLATE c",
            "b <> CONVERT(:a USING c)",
            "b NOT IN (SELECT :a x)",
            ":a",
        ] {
            let sql = format!("UPDATE t SET c = 1 WHERE {condition}");
            assert!(is_text(&sql), "{condition}");
        }
        for value in [
            "b = :a",
            ":a = b",
            "CASE WHEN b = :a THEN 1 END",
            "JSON_SET(c, '$.d', :a)",
        ] {
            assert!(is_text(&format!("UPDATE t SET c = {value}")), "{value}");
        }
        assert!(is_text("INSERT INTO t VALUES (1, FIELD(b, :a))"));
        assert!(is_text("INSERT INTO t (SELECT b FROM u WHERE b <> :a)"));
        assert!(is_text("SELECT :a LIKE b FROM u"));
        assert!(is_text("SELECT b, :a AS c FROM u HAVING b <> `C`"));
        assert!(is_text("SELECT b, :a c FROM u HAVING b <> c"));
    }

    #[test]
    fn assigned_list_may_be_compared_only_with_its_column() {
        for (rest, expected) in [
            ("WHERE c <> :a", true),
            ("WHERE b <> :a AND c <> :a", true),
            ("<> c", true),
            (", c = d <> :a", true),
            ("WHERE b <> :a", false),
            ("WHERE :a <> coalesce(t.`B`, '')", false),
            ("WHERE coalesce(b, '') <> :a", false),
            (
                "WHERE b IS DISTINCT FROM :a OR :a IS NOT DISTINCT FROM b",
                false,
            ),
            (", c = IF(t.b <=> :a, c, now())", false),
        ] {
            let sql = format!("UPDATE t SET b = :a {rest}");
            assert_eq!(is_text(&sql), expected, "{sql}");
        }
    }

    #[test]
    fn list_may_be_stored_returned_or_read_as_json() {
        for sql in [
            "INSERT INTO t VALUES (1 = 1, :a), (:a, 2) ON DUPLICATE KEY UPDATE b = (:a), d = VALUES(d), c = :a",
            "REPLACE t (b) VALUE (NULLIF(:a, '[]'))",
            "WITH u AS (INSERT INTO t VALUES (:a::text) RETURNING b) SELECT 1",
            "INSERT INTO t SELECT :a FROM u WHERE b = 1",
            "INSERT INTO t (b, c) (SELECT 1, :a FROM u)",
            "SELECT :a x UNION ALL SELECT :a y",
            "SELECT :a, :a AS x FROM u HAVING coalesce(b, c) > 1",
            "SELECT JSON_SEARCH(:a COLLATE c, 'one', b), JSON_LOOSE(CONVERT(:a USING c))",
            "UPDATE t SET b = c IS DISTINCT FROM d, (e, f) = (:a, 1) WHERE g = 1",
            "UPDATE t SET b = CASE WHEN c = 1 THEN :a END, d = coalesce(:a, d)",
            "UPDATE t SET b = IF(c = 1, :a, b);",
            "UPDATE t SET t.order = 1, end = :a",
            "SELECT :a = '[]' OR JSON_CONTAINS(lower(:a), b) = 1 OR b MEMBER OF (:a)",
            "SELECT b = CAST(:a AS JSON), b = :a::text::jsonb, :a AS c",
            "SELECT (SELECT count(*) FROM JSON_TABLE(:a, '$[*]' COLUMNS (b INT PATH '$')) u WHERE :a IS NOT NULL) > 0",
        ] {
            assert!(!is_text(sql), "{sql}");
        }
    }

    #[test]
    fn no_short_statement_causes_a_panic() {
        let parts = [
            ":a", "(", ")", "=", "::", "SET", "CASE", "END", "IS", "DISTINCT",
        ];
        for number in 0..parts.len().pow(4) {
            let words =
                [0, 1, 2, 3].map(|place| parts[number / parts.len().pow(place) % parts.len()]);
            super::used_as_text(&words);
        }
    }
}
