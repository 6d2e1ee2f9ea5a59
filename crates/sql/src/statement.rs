//! Reads the statements that people write: finds their parameters, and rejects those that could leave the transaction.

mod lists;

use std::collections::{HashMap, HashSet};

use serde_json::{Map, Value};
use tidemill_connector::Fault;
use tidemill_types::limits::SQL_STATEMENT_BYTES_MAX;

use crate::{
    dialect::Dialect,
    session::{Access, Bound},
    value::Kind,
};

/// These words keep a list in one piece. Others, such as `unnest` and `JSON_VALUE`, may take it apart.
const WRAPPERS: &str =
    "COALESCE CONCAT IFNULL LCASE LOWER NULLIF SELECT TRIM UCASE UNACCENT UPPER VALUES";

#[derive(Debug)]
pub struct Statement {
    /// Has the database's placeholders, and no semicolon at its end.
    text: String,
    /// The parameter of each placeholder.
    names: Vec<String>,
    /// The parameters that are items of `IN (…)` or `ARRAY[…]`, also inside a function such as `lower`.
    items: Vec<String>,
    /// The parameters that are used as texts, even if their value is a list.
    texts: HashSet<String>,
    /// The outermost query has LIMIT, OFFSET or FETCH.
    pub has_limit: bool,
    /// The size as it was written. The work of each run grows with it, even if it has only one value.
    pub bytes: usize,
}

impl Statement {
    pub fn read(sql: &str, dialect: Dialect, access: Access) -> Result<Self, Fault> {
        read(sql, dialect, access).map_err(|reason| Fault::field("sql", reason))
    }

    /// Takes each value from `parameters`, or else from `row`. So data cannot replace a value that the flow has fixed.
    pub fn bind<'a>(
        &'a self,
        parameters: &'a Map<String, Value>,
        row: Option<(usize, &'a Map<String, Value>)>,
    ) -> Result<Bound<'a>, Fault> {
        let value_of = |name: &String| parameters.get(name).or_else(|| row?.1.get(name));
        // The database would compare with the list's JSON, so `NOT IN` would match all rows.
        let is_list = |name: &&String| value_of(name).is_some_and(Value::is_array);
        if let Some(name) = self.items.iter().find(is_list) {
            return Err(misplaced_list(name));
        }
        let mut bound = Bound::new(self.text.as_str());
        bound.names = &self.names;
        for name in &self.names {
            let Some(value) = value_of(name) else {
                let field = row.map_or("parameters".to_owned(), |(index, _)| {
                    format!("rows[{index}]")
                });
                return Err(Fault::field(
                    &field,
                    format!("has no value for `:{name}`. For NULL, write null"),
                ));
            };
            if value.is_array() && self.texts.contains(name) {
                bound.misplaced_lists.push((bound.values.len(), name));
            }
            bound.values.push((value, Kind::Unknown));
        }
        Ok(bound)
    }
}

/// Returns the error for a list that the database would take for one text.
pub fn misplaced_list(name: &str) -> Fault {
    let reason = format!(
        "the list `:{name}` would count as one item. Write `id = ANY(:{name})` in PostgreSQL, or \
         `id IN (SELECT v FROM JSON_TABLE(:{name}, '$[*]' COLUMNS (v BIGINT PATH '$' ERROR ON ERROR)) AS list)` in MySQL. \
         To use its JSON as a text, pass it through `$string()`"
    );
    Fault::field("sql", reason)
}

/// Returns whether a statement of MySQL that returns rows has also changed them.
pub fn is_change(sql: &str) -> bool {
    let mut rest = sql;
    while let Ok((token, text)) = token(rest, Dialect::MySql) {
        if token != Token::Space {
            return is(text, "INSERT UPDATE DELETE REPLACE");
        }
        rest = &rest[text.len()..];
    }
    false
}

fn read(sql: &str, dialect: Dialect, access: Access) -> Result<Statement, String> {
    if sql.len() > SQL_STATEMENT_BYTES_MAX || sql.contains('\0') {
        return Err(format!(
            "must have at most {SQL_STATEMENT_BYTES_MAX} bytes, and no NUL. Use `parameters` for data"
        ));
    }
    let (mut text, mut names) = (String::new(), Vec::<String>::new());
    let mut numbers = HashMap::new();
    // The tokens, without spaces and comments.
    let mut parts = Vec::new();
    let (mut verb, mut has_ended, mut rest) = (None, false, sql);
    while !rest.is_empty() {
        let (token, part) = token(rest, dialect)?;
        rest = &rest[part.len()..];
        if verb.is_none() && token != Token::Space && part != "(" {
            verb = Some(part.to_ascii_uppercase());
        }
        if token != Token::Space {
            parts.push(part);
        }
        match token {
            Token::Space => text.push_str(part),
            Token::End => has_ended = true,
            _ if has_ended => {
                return Err(
                    "has several statements in one text. `execute` takes them as a list".into(),
                );
            }
            Token::Parameter => {
                let name = &part[1..];
                // PostgreSQL infers one type for all uses of a placeholder, which helps with `a = :x OR :x IS NULL`.
                let number = *numbers.entry(name).or_insert(names.len() + 1);
                if number > names.len() || dialect == Dialect::MySql {
                    names.push(name.to_owned());
                }
                text.push_str(&dialect.placeholder(number));
            }
            // A read-only transaction of MySQL still writes files with INTO OUTFILE.
            // The second word counts too, because the first one can hide, as in `1e0INTO`.
            Token::Other
                if access == Access::Read
                    && (is(part, "INTO")
                        || (dialect == Dialect::MySql && is(part, "OUTFILE DUMPFILE"))) =>
            {
                return Err(format!(
                    "a query cannot have {part}. To change data, use the function `execute`"
                ));
            }
            Token::Other => text.push_str(part),
        }
    }
    // `SET local.a` names a setting of the session.
    let is_local = matches!(parts[..], [_, scope, next, ..]
        if is(scope, "LOCAL CONSTRAINTS") && next != ".");
    if (dialect, access, verb.as_deref()) == (Dialect::Postgres, Access::Change, Some("SET"))
        && !is_local
    {
        return Err("SET must be SET LOCAL or SET CONSTRAINTS. Behind a pooler, other settings outlive the step".into());
    }
    let verbs = dialect.verbs(access);
    if verbs.split(", ").any(|one| Some(one) == verb.as_deref()) {
        return Ok(Statement {
            text,
            names,
            items: items(&parts),
            texts: lists::used_as_text(&parts),
            has_limit: has_limit(&parts),
            bytes: sql.len(),
        });
    }
    let reason = match access {
        Access::Read => "To change data, use the function `execute`",
        Access::Change => "The step is one transaction, and other statements could end it",
    };
    Err(format!("must begin with one of {verbs}. {reason}"))
}

fn items(parts: &[&str]) -> Vec<String> {
    // For each open bracket, whether it contains items.
    let mut open = Vec::new();
    let mut items = Vec::new();
    let (mut before, mut begins_item) = ("", false);
    for (index, &part) in parts.iter().enumerate() {
        let is_wrapped =
            begins_item && (is(before, WRAPPERS) || extracts_list(before, &parts[index..]));
        begins_item =
            is_wrapped || (open.last() == Some(&true) && matches!(before, "(" | "[" | ","));
        match part {
            "(" | "[" => open.push(begins_item || is(before, "IN ARRAY FIND_IN_SET")),
            ")" | "]" => _ = open.pop(),
            _ if begins_item && !is_structured(&parts[index + 1..]) => {
                items.extend(part.strip_prefix(':').map(str::to_owned));
            }
            _ => {}
        }
        before = part;
    }
    items
}

/// Returns whether a JSON function of MySQL returns a list again, as `JSON_EXTRACT(:ids, '$[*]')` does.
fn extracts_list(function: &str, after: &[&str]) -> bool {
    is(function, "JSON_EXTRACT JSON_QUERY")
        && matches!(after, ["(", _, ",", path, ..] if *path == "'$'" || path.contains('*'))
}

/// Returns whether the tokens after a value treat it as JSON or as an array, such as `::jsonb` and `[1]`.
fn is_structured(mut after: &[&str]) -> bool {
    while let [")", rest @ ..] = after {
        after = rest;
    }
    match after {
        ["[", ..] | ["::", _, "[", ..] => true,
        ["::", _, "::", kind, ..] if is(kind, "JSON JSONB") => true,
        [cast, kind, ..] => is(cast, ":: AS") && is(kind, "JSON JSONB"),
        _ => false,
    }
}

fn has_limit(parts: &[&str]) -> bool {
    // Parentheses at the beginning enclose the outermost query, so they do not count.
    let (mut depth, mut before) = (0_usize, "");
    for &part in parts.iter().skip_while(|part| **part == "(") {
        let is_name = is(before, ". AS");
        match part {
            "(" => depth += 1,
            ")" => depth = depth.saturating_sub(1),
            _ if depth == 0 && !is_name && is(part, "LIMIT OFFSET FETCH") => {
                return true;
            }
            _ => {}
        }
        before = part;
    }
    false
}

/// Returns whether a token is one of these words, which spaces separate.
fn is(token: &str, words: &str) -> bool {
    words
        .split(' ')
        .any(|word| word.eq_ignore_ascii_case(token))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Token {
    /// White space or a comment.
    Space,
    Parameter,
    End,
    Other,
}

/// Returns the first token of a text.
fn token(text: &str, dialect: Dialect) -> Result<(Token, &str), &'static str> {
    const POSITIONAL: &str = "write parameters as `:name`";
    let (bytes, is_postgres) = (text.as_bytes(), dialect == Dialect::Postgres);
    let is_letter = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_' || byte >= 0x80;
    let end_of = |from: usize, belongs: &dyn Fn(u8) -> bool| {
        from + bytes[from..]
            .iter()
            .take_while(|byte| belongs(**byte))
            .count()
    };
    let line = || end_of(0, &|byte| byte != b'\n' && !(is_postgres && byte == b'\r'));
    let (token, length) = match bytes {
        [] => return Err("is empty"),
        [first, ..] if first.is_ascii_whitespace() => (Token::Space, 1),
        [b'-', b'-', rest @ ..]
            if is_postgres
                || rest
                    .first()
                    .is_none_or(|byte| *byte <= b' ' || *byte == 0x7f) =>
        {
            (Token::Space, line())
        }
        [b'#', ..] if !is_postgres => (Token::Space, line()),
        [b'/', b'*', b'!', ..] | [b'/', b'*', b'M', b'!', ..] if !is_postgres => {
            return Err(
                "has a comment that MySQL would run. Write its content without `/*!` and `*/`",
            );
        }
        [b'/', b'*', ..] => (
            Token::Space,
            comment(bytes, is_postgres).ok_or("has a comment without an end")?,
        ),
        [b'e' | b'E', b'\'', ..] if is_postgres => (Token::Other, 1 + quoted(&bytes[1..], true)?),
        // With the mode ANSI_QUOTES this is a name, in which a backslash escapes nothing.
        [b'"', ..] if !is_postgres && quoted(bytes, true) != quoted(bytes, false) => {
            return Err("has a backslash before a double quote. Put the text into single quotes");
        }
        [b'\'' | b'"', ..] => (Token::Other, quoted(bytes, !is_postgres)?),
        [b'`', ..] if !is_postgres => (Token::Other, quoted(bytes, false)?),
        [b'?', ..] if !is_postgres => return Err(POSITIONAL),
        [b'$', b'0'..=b'9', ..] if is_postgres => return Err(POSITIONAL),
        [b'$', ..] if is_postgres && bytes.get(end_of(1, &is_letter)) == Some(&b'$') => {
            let (tag, rest) = text.split_at(end_of(1, &is_letter) + 1);
            (
                Token::Other,
                2 * tag.len() + rest.find(tag).ok_or("has a dollar quote without an end")?,
            )
        }
        [b':', b':', ..] => (Token::Other, 2),
        [b':', next, ..] if is_letter(*next) && !next.is_ascii_digit() => {
            (Token::Parameter, end_of(1, &is_letter))
        }
        [b';', ..] => (Token::End, 1),
        [first, ..] if is_letter(*first) => {
            let end = end_of(0, &|byte| is_letter(byte) || byte == b'$');
            // A single colon directly after a word belongs to a slice, as in `list[1:n]`.
            let is_slice = is_postgres && matches!(bytes[end..], [b':', next, ..] if next != b':');
            (Token::Other, end + usize::from(is_slice))
        }
        _ => (Token::Other, 1),
    };
    Ok((token, &text[..length]))
}

/// Returns the length of a quoted text or name.
fn quoted(bytes: &[u8], has_escapes: bool) -> Result<usize, &'static str> {
    let mut at = 1;
    while let Some(&byte) = bytes.get(at) {
        let is_doubled = byte == bytes[0] && bytes.get(at + 1) == Some(&byte);
        if byte == bytes[0] && !is_doubled {
            return Ok(at + 1);
        }
        at += if is_doubled || (has_escapes && byte == b'\\') {
            2
        } else {
            1
        };
    }
    Err("has a quote without an end")
}

fn comment(bytes: &[u8], can_nest: bool) -> Option<usize> {
    let (mut at, mut depth) = (2, 1);
    while depth > 0 {
        match bytes.get(at..at + 2)? {
            b"*/" => (at, depth) = (at + 2, depth - 1),
            b"/*" if can_nest => (at, depth) = (at + 2, depth + 1),
            _ => at += 1,
        }
    }
    Some(at)
}

#[cfg(test)]
mod tests {
    use super::*;
    use Dialect::{MySql, Postgres};

    #[test]
    fn parameters_are_found_only_outside_of_texts_comments_and_casts() {
        let sql = r#"SELECT :a::int, ':x''\', E'\':x', ":x", $t$ $$ :x $t$, l[1:n],/*/*:x*/:x*/ :größe, :a; -- :x"#;
        let found = read(sql, Postgres, Access::Read).unwrap();
        assert_eq!(found.names, ["a", "größe"]);
        assert_eq!(
            found.text,
            sql.replace(":a", "$1")
                .replace(":größe", "$2")
                .replace(';', "")
        );
        let found = read(
            "SELECT :a, '\\':x', `:x`, 1--:b, /* /* :x */ :a # :x",
            MySql,
            Access::Read,
        )
        .unwrap();
        assert_eq!(found.names, ["a", "b", "a"]);
    }

    #[test]
    fn statements_that_could_leave_the_transaction_are_rejected() {
        for sql in [
            "COMMIT",
            "/* INSERT */ end",
            "PREPARE TRANSACTION 'a'",
            "SELECT 1; COMMIT",
            "",
            "SELECT '",
        ] {
            assert!(read(sql, Postgres, Access::Change).is_err(), "{sql}");
        }
        for sql in [
            "CREATE TABLE a (b INT)",
            "CALL p()",
            "SET autocommit = 1",
            "/*! DROP TABLE a */ SELECT 1",
        ] {
            assert!(read(sql, MySql, Access::Change).is_err(), "{sql}");
        }
        assert!(read("SELECT 1 INTO OUTFILE '/tmp/a'", MySql, Access::Read).is_err());
    }

    #[test]
    fn long_statement_is_rejected() {
        let sql = format!("SELECT 1{}", " ".repeat(SQL_STATEMENT_BYTES_MAX - 8));
        assert!(read(&sql, Postgres, Access::Read).is_ok());
        assert!(read(&format!("{sql} "), Postgres, Access::Read).is_err());
    }

    #[test]
    fn no_short_text_causes_a_panic() {
        let parts = ["'", "\\", "$", ":", "ä", "/*", "*/", "-", "E", "1", ";"];
        for number in 0..parts.len().pow(4) {
            let sql: String = (0..4)
                .map(|place| parts[number / parts.len().pow(place) % parts.len()])
                .collect();
            assert!(
                read(&sql, Postgres, Access::Read).is_err()
                    && read(&sql, MySql, Access::Read).is_err()
            );
        }
    }

    #[test]
    fn only_a_limit_of_the_outermost_query_counts() {
        for (sql, has_limit) in [
            ("SELECT f(a) FROM t limit 5", true),
            ("(SELECT a FROM t OFFSET 5)", true),
            (
                "WITH u AS (SELECT 1) SELECT a FROM u FETCH FIRST ROW ONLY",
                true,
            ),
            (
                "SELECT (SELECT b FROM u LIMIT 1), t.offset, 'LIMIT' AS limit FROM t -- LIMIT 1",
                false,
            ),
        ] {
            assert_eq!(
                read(sql, Postgres, Access::Read).unwrap().has_limit,
                has_limit,
                "{sql}"
            );
        }
    }

    #[test]
    fn query_of_mysql_cannot_hide_that_it_writes_a_file() {
        for sql in [
            "SELECT 1e0INTO OUTFILE 'a'",
            "SELECT 1.0INTO dumpfile 'a'",
            r"SELECT \NINTO OUTFILE 'a'",
            r#"SELECT 1 AS "\" INTO OUTFILE 'a' -- ""#,
            "SELECT 1 --\x7f '\n INTO OUTFILE \"a\" -- '",
        ] {
            assert!(read(sql, MySql, Access::Read).is_err(), "{sql}");
        }
        assert!(
            read(
                r#"SELECT pinto, `outfile`, "a\n""b" FROM t"#,
                MySql,
                Access::Read
            )
            .is_ok()
        );
    }

    #[test]
    fn settings_must_end_with_the_transaction() {
        for sql in [
            "SET ROLE a",
            "SET SESSION a = 1",
            "SET /* LOCAL */ a = 1",
            "SET local.a = 1",
        ] {
            assert!(read(sql, Postgres, Access::Change).is_err(), "{sql}");
        }
        for sql in ["set local a.b = 1", "SET CONSTRAINTS ALL DEFERRED"] {
            assert!(read(sql, Postgres, Access::Change).is_ok(), "{sql}");
        }
    }

    #[test]
    fn list_is_no_item_of_in() {
        let parameters = Map::from_iter([
            ("list".into(), vec!["a"].into()),
            ("one".into(), "a".into()),
        ]);
        for (condition, is_accepted) in [
            ("a NOT IN (:list)", false),
            ("a NOT IN ((:list))", false),
            ("a <> ALL(ARRAY[:list])", false),
            ("a in(lower(:one), /**/ :list)", false),
            ("a NOT IN (lower(:list))", false),
            ("a NOT IN ('z', upper(trim(:list::text)))", false),
            ("a NOT IN (SELECT :list)", false),
            ("NOT FIND_IN_SET(a, :list)", false),
            ("a NOT IN (JSON_EXTRACT(:list, '$'))", false),
            ("a NOT IN (SELECT json_extract(:list, '$[*].id'))", false),
            ("a IN (JSON_EXTRACT(:list, '$[0]'))", true),
            ("a IN (lower(:list::jsonb ->> 0), (:list::text[])[1])", true),
            ("a IN (SELECT lower(b) FROM unnest(:list) b)", true),
            ("a IN (lower(JSON_VALUE(:list, '$[0]')))", true),
            ("JSON_CONTAINS(lower(:list), JSON_ARRAY(a))", true),
            ("a IN (:one) AND a = ANY(:list)", true),
            ("a IN (SELECT unnest(:list))", true),
        ] {
            for dialect in [Postgres, MySql] {
                let sql = format!("DELETE FROM t WHERE {condition}");
                let statement = read(&sql, dialect, Access::Change).unwrap();
                assert_eq!(
                    statement.bind(&parameters, None).is_ok(),
                    is_accepted,
                    "{sql}"
                );
            }
        }
    }
}
