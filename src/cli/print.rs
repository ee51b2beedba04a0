//! Prints the tools' results in etcdutl's output formats.

use crate::mvcc::HashKv;
use crate::snapshot::SnapshotStatus;
use serde::Serialize;

/// `--write-out`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Simple,
    Table,
    Fields,
    Json,
}

/// A result, prepared for every output format.
pub(super) struct Answer {
    /// The table's column names.
    columns: Vec<&'static str>,
    cells: Vec<String>,
    fields: Vec<(&'static str, String)>,
    json: String,
}

impl Form {
    pub(super) fn parse(name: &str) -> Option<Form> {
        Some(match name {
            "simple" => Form::Simple,
            "table" => Form::Table,
            "fields" => Form::Fields,
            "json" => Form::Json,
            _ => return None,
        })
    }

    pub(super) fn show(self, answer: &Answer) -> String {
        match self {
            Form::Simple => format!("{}\n", answer.cells.join(", ")),
            Form::Json => format!("{}\n", answer.json),
            Form::Fields => {
                let line = |(name, value): &(&str, String)| format!("\"{name}\" : {value}\n");
                answer.fields.iter().map(line).collect()
            }
            Form::Table => answer.table(),
        }
    }
}

impl Answer {
    pub(super) fn status(status: &SnapshotStatus) -> Answer {
        Answer {
            columns: vec!["hash", "revision", "total keys", "total size", "version"],
            cells: vec![
                format!("{:x}", status.hash),
                status.revision.to_string(),
                status.keys.to_string(),
                rounded_bytes(status.bytes),
                status.version.clone(),
            ],
            fields: vec![
                ("Hash", status.hash.to_string()),
                ("Revision", status.revision.to_string()),
                ("Keys", status.keys.to_string()),
                ("Size", status.bytes.to_string()),
                ("Version", status.version.clone()),
            ],
            json: to_json(status),
        }
    }

    pub(super) fn hash_kv(hash: &HashKv) -> Answer {
        #[derive(Serialize)]
        #[serde(rename_all = "camelCase")]
        struct Json {
            hash: u32,
            hash_revision: i64,
            compact_revision: i64,
        }
        let cells = vec![
            hash.hash.to_string(),
            hash.hash_revision.to_string(),
            hash.compact_revision.to_string(),
        ];
        let names = ["Hash", "Hash revision", "Compact revision"];
        Answer {
            columns: vec!["hash", "hash revision", "compact revision"],
            fields: names.into_iter().zip(cells.clone()).collect(),
            cells,
            json: to_json(&Json {
                hash: hash.hash,
                hash_revision: hash.hash_revision,
                compact_revision: hash.compact_revision,
            }),
        }
    }

    /// Draws a header and one right-aligned row.
    fn table(&self) -> String {
        let heads: Vec<String> = self
            .columns
            .iter()
            .map(|name| name.to_uppercase())
            .collect();
        let widths: Vec<usize> = heads
            .iter()
            .zip(&self.cells)
            .map(|(head, cell)| head.len().max(cell.len()))
            .collect();
        let rule = |left: &str, between: &str, right: &str| {
            let parts = widths.iter().map(|width| "─".repeat(width + 2));
            format!("{left}{}{right}\n", parts.collect::<Vec<_>>().join(between))
        };
        let row = |cells: &mut dyn Iterator<Item = String>| {
            format!("│{}│\n", cells.collect::<Vec<_>>().join("│"))
        };
        let mut head = heads
            .iter()
            .zip(&widths)
            .map(|(head, width)| format!(" {head:^width$} "));
        let mut body = self
            .cells
            .iter()
            .zip(&widths)
            .map(|(cell, width)| format!(" {cell:>width$} "));
        [
            rule("┌", "┬", "┐"),
            row(&mut head),
            rule("├", "┼", "┤"),
            row(&mut body),
            rule("└", "┴", "┘"),
        ]
        .concat()
    }
}

fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("numbers and texts are JSON")
}

/// Returns printable text unchanged, and escapes anything else.
pub(super) fn printable(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.chars().any(char::is_control) => text.to_owned(),
        _ => bytes.escape_ascii().to_string(),
    }
}

pub(super) fn printable_prefix(prefix: &[u8]) -> String {
    match prefix {
        [] => "(all keys)".to_owned(),
        _ => printable(prefix),
    }
}

/// Formats a size with decimal units and at least two digits, such as `1.2 MB`.
pub(super) fn rounded_bytes(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    if bytes < 10 {
        return format!("{bytes} B");
    }
    let power = (bytes as f64).log(1000.0).floor();
    let number = (bytes as f64 / 1000_f64.powf(power) * 10.0 + 0.5).floor() / 10.0;
    let unit = UNITS[power as usize];
    if number < 10.0 {
        format!("{number:.1} {unit}")
    } else {
        format!("{number:.0} {unit}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_rounded_as_etcdutl_does() {
        let shown = [0, 9, 10, 999, 1000, 20_480, 24_576, 1_234_567, 987_654_321];
        let shown = shown.map(rounded_bytes);
        let expected = [
            "0 B", "9 B", "10 B", "999 B", "1.0 kB", "20 kB", "25 kB", "1.2 MB", "988 MB",
        ];
        assert_eq!(shown, expected);
    }
}
