//! What commands print: tables and fields, for people or as JSON.
//!
//! What it is        one description of a result and its two forms.
//! Invariants        1. both forms have the same names and values: a JSON name is the column in
//!                      lower case with underscores.
//!                   2. a table without rows still prints its heading, or `[]`.

use std::io::{self, Write};

use clap::ValueEnum;
use serde_json::{Map, Value};

use super::terminal;

/// How a result is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Columns for people
    Text,
    /// JSON for programs
    Json,
}

/// Rows under columns.
#[derive(Debug)]
pub struct Table {
    columns: &'static [&'static str],
    rows: Vec<Vec<Value>>,
    /// If the text is to fit a terminal: how many columns identify a row.
    keys: Option<usize>,
    /// The columns that the text leaves out while all their cells are zero or missing.
    optional: &'static [&'static str],
}

/// One thing with fields of its own and tables.
#[derive(Debug, Default)]
pub struct Report {
    fields: Vec<(&'static str, Value)>,
    tables: Vec<(&'static str, Table)>,
}

/// Standard output in one of the forms.
#[derive(Debug)]
pub struct Output {
    format: Format,
}

impl Table {
    /// A table without rows.
    pub const fn new(columns: &'static [&'static str]) -> Self {
        let rows = Vec::new();
        Self {
            columns,
            rows,
            keys: None,
            optional: &[],
        }
    }

    /// As text it is split into parts of 100 columns, which repeat the first `keys` columns.
    pub const fn fitted(mut self, keys: usize) -> Self {
        self.keys = Some(keys);
        self
    }

    /// As text it has these columns only if one of their cells is neither zero nor missing.
    pub const fn hiding_zeros(mut self, columns: &'static [&'static str]) -> Self {
        self.optional = columns;
        self
    }

    /// Whether it has no rows.
    pub const fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Adds a row: as many cells as columns.
    pub fn push(&mut self, row: Vec<Value>) {
        debug_assert_eq!(row.len(), self.columns.len(), "cells and columns");
        self.rows.push(row);
    }

    fn to_json(&self) -> Value {
        let object = |row: &Vec<Value>| {
            let names = self.columns.iter().map(|column| json_name(column));
            Value::Object(names.zip(row.iter().cloned()).collect())
        };
        Value::Array(self.rows.iter().map(object).collect())
    }

    fn write_text(&self, out: &mut impl Write) -> io::Result<()> {
        let heading = self.columns.iter().map(|column| (*column).to_owned());
        let mut lines: Vec<Vec<String>> = vec![heading.collect()];
        lines.extend(self.rows.iter().map(|row| row.iter().map(cell).collect()));
        for (index, column) in self.columns.iter().enumerate().rev() {
            let mut cells = self.rows.iter().filter_map(|row| row.get(index));
            if self.optional.contains(column) && cells.all(|cell| cell.is_null() || *cell == 0) {
                for line in &mut lines {
                    line.remove(index);
                }
            }
        }
        let Some(keys) = self.keys else {
            return write_aligned(&lines, out);
        };
        for (index, part) in super::fit::split(&lines, keys).iter().enumerate() {
            if index > 0 {
                writeln!(out)?;
            }
            write_aligned(part, out)?;
        }
        Ok(())
    }
}

impl Report {
    /// Adds a field.
    pub fn field(mut self, name: &'static str, value: impl Into<Value>) -> Self {
        self.fields.push((name, value.into()));
        self
    }

    /// Adds a table below the fields.
    pub fn table(mut self, title: &'static str, table: Table) -> Self {
        self.tables.push((title, table));
        self
    }

    fn to_json(&self) -> Value {
        let fields = self.fields.iter();
        let fields = fields.map(|(name, value)| (json_name(name), value.clone()));
        let tables = self.tables.iter();
        let tables = tables.map(|(title, table)| (json_name(title), table.to_json()));
        Value::Object(fields.chain(tables).collect::<Map<_, _>>())
    }

    fn write_text(&self, out: &mut impl Write) -> io::Result<()> {
        let lines = self.fields.iter();
        let lines = lines.map(|(name, value)| vec![(*name).to_owned(), cell(value)]);
        write_aligned(&lines.collect::<Vec<_>>(), out)?;
        for (title, table) in &self.tables {
            writeln!(out, "\n{title}\n{}", "=".repeat(title.len()))?;
            table.write_text(out)?;
        }
        Ok(())
    }
}

impl Output {
    /// Prints in this format.
    pub const fn new(format: Format) -> Self {
        Self { format }
    }

    /// Prints one table.
    ///
    /// # Errors
    /// Standard output cannot be written.
    pub fn table(&self, table: &Table) -> io::Result<()> {
        let mut out = terminal::stdout();
        match self.format {
            Format::Text => table.write_text(&mut out)?,
            Format::Json => writeln!(out, "{}", table.to_json())?,
        }
        out.flush()
    }

    /// Prints one report.
    ///
    /// # Errors
    /// Standard output cannot be written.
    pub fn report(&self, report: &Report) -> io::Result<()> {
        let mut out = terminal::stdout();
        match self.format {
            Format::Text => report.write_text(&mut out)?,
            Format::Json => writeln!(out, "{}", report.to_json())?,
        }
        out.flush()
    }

    /// Prints several reports; as JSON an array, whatever their number.
    ///
    /// # Errors
    /// Standard output cannot be written.
    pub fn reports(&self, reports: &[Report]) -> io::Result<()> {
        let mut out = terminal::stdout();
        match self.format {
            Format::Text => {
                for (place, report) in reports.iter().enumerate() {
                    if place > 0 {
                        writeln!(out)?;
                    }
                    report.write_text(&mut out)?;
                }
            }
            Format::Json => {
                let all = reports.iter().map(Report::to_json).collect();
                writeln!(out, "{}", Value::Array(all))?;
            }
        }
        out.flush()
    }
}

fn json_name(column: &str) -> String {
    column.to_lowercase().replace(['-', ' '], "_")
}

/// A cell for people: no quotes, and a dash for what is not known or not there.
fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => terminal::one_line(text),
        Value::Array(values) => {
            let values: Vec<String> = values.iter().map(cell).collect();
            format!("[{}]", values.join(","))
        }
        Value::Bool(_) | Value::Number(_) | Value::Object(_) => value.to_string(),
    }
}

fn write_aligned(lines: &[Vec<String>], out: &mut impl Write) -> io::Result<()> {
    let columns = lines.iter().map(Vec::len).max().unwrap_or(0);
    let width = |column: usize| {
        let cells = lines.iter().filter_map(|line| line.get(column));
        cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..columns).map(width).collect();
    for line in lines {
        let mut text = String::new();
        for (cell, width) in line.iter().zip(&widths) {
            let width = *width;
            text.push_str(&format!("{cell:<width$}  "));
        }
        writeln!(out, "{}", text.trim_end())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::{Report, Table};

    fn table() -> Table {
        let mut table = Table::new(&["NAME", "LOG-END"]);
        table.push(vec![json!("orders"), json!(12)]);
        table.push(vec![json!("x"), Value::Null]);
        table
    }

    #[test]
    fn columns_are_aligned_and_unknown_is_a_dash() {
        let mut text = Vec::new();
        table().write_text(&mut text).unwrap();
        assert_eq!(
            String::from_utf8(text).unwrap(),
            "NAME    LOG-END\norders  12\nx       -\n"
        );
    }

    #[test]
    fn json_has_the_names_of_the_columns() {
        let expected = json!([{"name": "orders", "log_end": 12}, {"name": "x", "log_end": null}]);
        assert_eq!(table().to_json(), expected);
        assert_eq!(Table::new(&["A"]).to_json(), json!([]));
    }

    #[test]
    fn a_report_has_fields_and_titled_tables() {
        let report = Report::default()
            .field("CLUSTER-ID", "abc")
            .table("ROWS", table());
        let mut text = Vec::new();
        report.write_text(&mut text).unwrap();
        assert_eq!(
            String::from_utf8(text).unwrap(),
            "CLUSTER-ID  abc\n\nROWS\n====\nNAME    LOG-END\norders  12\nx       -\n"
        );
        assert_eq!(report.to_json()["cluster_id"], json!("abc"));
        assert_eq!(report.to_json()["rows"][0]["name"], json!("orders"));
    }
}
