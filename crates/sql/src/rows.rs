//! Collects the rows of a result, up to a number and a size.

use std::{borrow::Cow, collections::HashSet};

use serde_json::{Map, Value};
use tidemill_connector::Fault;
use tidemill_types::limits::{SQL_COLUMN_NAMES_BYTES_MAX, SQL_ELEMENTS_MAX, SQL_ROWS_MAX};

use crate::{
    fault, large,
    value::{Column, Decimals, Kind},
};

/// The results of this crate's own statements are far smaller.
const OWN_BYTES: usize = 1024 * 1024;

/// A value as text, or NULL.
pub type Cell<'a> = Option<Cow<'a, str>>;

pub struct Rows {
    pub list: Vec<Value>,
    /// Set for a page of `new`, which ends at the limits. Other results fail there.
    pub page: Option<Page>,
    decimals: Decimals,
    bytes: usize,
    elements: usize,
    cells: usize,
    pub bytes_max: usize,
}

#[derive(Default)]
pub struct Page {
    pub rows_max: usize,
    /// The positions of the columns of `by`.
    pub by: Vec<usize>,
    /// Their exact values in the last row of the page.
    pub last: Vec<Value>,
    /// More rows follow.
    pub is_cut: bool,
}

impl Default for Rows {
    /// For statements of this crate.
    fn default() -> Self {
        Self::new(Decimals::Text, OWN_BYTES)
    }
}

impl Rows {
    pub fn new(decimals: Decimals, bytes_max: usize) -> Self {
        Self {
            list: Vec::new(),
            page: None,
            decimals,
            bytes: "[]".len(),
            elements: 0,
            cells: 0,
            bytes_max,
        }
    }

    pub async fn push(&mut self, columns: &[Column], cells: &[Cell<'_>]) -> Result<(), Fault> {
        let is_full = self
            .page
            .as_ref()
            .is_some_and(|page| page.is_cut || self.list.len() == page.rows_max);
        // A row is measured before it is converted, because its values can need many times the memory of its text.
        let (mut bytes, elements_before) = (self.bytes, self.elements);
        for (column, cell) in columns.iter().zip(cells) {
            let text = cell.as_deref().unwrap_or_default();
            bytes += text.len() / if column.kind == Kind::Bytes { 2 } else { 1 };
            self.elements += elements(column, text);
        }
        let is_large = bytes > self.bytes_max || self.elements > SQL_ELEMENTS_MAX;
        if is_full || is_large || self.list.len() == SQL_ROWS_MAX {
            return self.overflow();
        }
        self.cells += cells.len();
        if self.cells > large::CELLS {
            large::take_turn().await;
        }
        let decimals = self.decimals;
        let (row, bytes) = if self.elements > large::ELEMENTS.max(elements_before) {
            let owned = |cell: &Cell<'_>| cell.as_deref().map(|text| Cow::Owned(text.to_owned()));
            let cells: Vec<Cell<'static>> = cells.iter().map(owned).collect();
            let columns = columns.to_vec();
            large::convert(move || row(&columns, &cells, decimals)).await??
        } else {
            row(columns, cells, decimals)?
        };
        self.bytes += bytes + usize::from(!self.list.is_empty());
        if self.bytes > self.bytes_max {
            return self.overflow();
        }
        if let Some(page) = &mut self.page {
            page.last.clear();
            for &index in &page.by {
                let found = columns.get(index).zip(cells.get(index));
                let (column, cell) =
                    found.ok_or_else(|| fault::protocol("a column has disappeared"))?;
                let text = cell.as_ref().ok_or_else(|| null_in_by(&column.name))?;
                page.last.push(column.json(text, Decimals::Text)?);
            }
        }
        self.list.push(row);
        Ok(())
    }

    fn overflow(&mut self) -> Result<(), Fault> {
        let limit = match self.elements > SQL_ELEMENTS_MAX {
            true => format!("{SQL_ELEMENTS_MAX} elements in arrays and JSON"),
            false => format!("{} bytes", self.bytes_max),
        };
        match &mut self.page {
            _ if self.list.is_empty() => Err(fault::too_large(format!(
                "one row has more than {limit}: select fewer columns"
            ))),
            Some(page) => {
                page.is_cut = true;
                Ok(())
            }
            None => Err(fault::too_large(format!(
                "the result has more than {SQL_ROWS_MAX} rows or {limit}: select less, or use `new`"
            ))),
        }
    }
}

/// Returns a row as JSON, and its size as text.
fn row(
    columns: &[Column],
    cells: &[Cell<'_>],
    decimals: Decimals,
) -> Result<(Value, usize), Fault> {
    let mut row = Map::new();
    for (column, cell) in columns.iter().zip(cells) {
        let value = cell.as_ref().map(|text| column.json(text, decimals));
        row.insert(column.name.clone(), value.transpose()?.into());
    }
    if row.len() < columns.len() {
        return Err(duplicate(columns));
    }
    let row = Value::Object(row);
    let bytes = row.to_string().len();
    Ok((row, bytes))
}

/// Returns at least the number of elements and fields in an array or a JSON document.
fn elements(column: &Column, text: &str) -> usize {
    if !column.is_list && column.kind != Kind::Json {
        return 0;
    }
    let (mut count, mut is_inside, mut bytes) = (0, false, text.bytes());
    while let Some(byte) = bytes.next() {
        match byte {
            // The quoted elements of an array can be JSON documents, so there the content of quotes counts too.
            b'"' if !column.is_list => is_inside = !is_inside,
            b'\\' if is_inside => _ = bytes.next(),
            b',' | b'[' | b'{' if !is_inside => count += 1,
            _ => {}
        }
    }
    count
}

/// Adds the description of a column, unless the server has sent too many.
pub fn add_column(
    columns: &mut Vec<Column>,
    bytes: &mut usize,
    column: Column,
) -> Result<(), Fault> {
    // Empty names count too.
    *bytes += column.name.len().max(8);
    if *bytes > SQL_COLUMN_NAMES_BYTES_MAX {
        return Err(fault::too_large(format!(
            "the names of the columns have more than {SQL_COLUMN_NAMES_BYTES_MAX} bytes: select fewer columns"
        )));
    }
    columns.push(column);
    Ok(())
}

pub fn null_in_by(column: &str) -> Fault {
    let reason = "of `new.by` is NULL in a row, so that row has no place in the order. \
                  Give it a value, or leave such rows out with WHERE";
    fault::in_column("SQL_ORDER_INVALID", column, reason)
}

fn duplicate(columns: &[Column]) -> Fault {
    let mut seen = HashSet::new();
    let name = columns
        .iter()
        .map(|column| column.name.as_str())
        .find(|name| !seen.insert(*name));
    fault::in_column(
        "SQL_COLUMN_INVALID",
        name.unwrap_or_default(),
        "occurs twice in the result. Rename one with AS",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn push(rows: &mut Rows, kind: Kind, is_list: bool, text: &str) -> Result<(), Fault> {
        let name = "a".to_owned();
        rows.push(
            &[Column {
                name,
                kind,
                is_list,
            }],
            &[Some(text.into())],
        )
        .await
    }

    #[tokio::test]
    async fn result_with_too_many_elements_is_rejected() {
        let nulls = vec!["null"; SQL_ELEMENTS_MAX].join(",");
        let mut rows = Rows::new(Decimals::Number, usize::MAX);
        push(&mut rows, Kind::Json, false, &format!("[{nulls}]"))
            .await
            .unwrap();
        push(&mut rows, Kind::Json, false, r#""\",[{""#)
            .await
            .unwrap();
        let fault = push(&mut rows, Kind::Integer, true, "{1}")
            .await
            .unwrap_err();
        assert!(fault.message.contains("elements"), "{fault:?}");
    }

    #[tokio::test]
    async fn large_cell_is_rejected_before_it_is_parsed() {
        let mut rows = Rows::new(Decimals::Number, 100);
        let fault = push(&mut rows, Kind::Json, false, &"x".repeat(150))
            .await
            .unwrap_err();
        assert_eq!(fault.code, "SQL_TOO_LARGE");
        push(
            &mut rows,
            Kind::Bytes,
            false,
            &format!("\\x{}", "00".repeat(60)),
        )
        .await
        .unwrap();
    }
}
