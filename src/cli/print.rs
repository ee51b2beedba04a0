//! Prints the tools' results in etcdutl's output formats.

use clap::ValueEnum;
use comfy_table::{CellAlignment, ContentLineStyle, LineStyle, Table, TableStyle};

use crate::formats::snapshot::SnapshotStatus;
use crate::logging::{escape_controls, is_control_or_direction};
use crate::state::mvcc::HashKv;

const ETCD_TABLE: TableStyle = TableStyle::new()
    .top_border(LineStyle::new('┌', '─', '┬', '┐'))
    .header_lines(ContentLineStyle::new('│', '│', '│'))
    .header_separator(LineStyle::new('├', '─', '┼', '┤'))
    .content_lines(ContentLineStyle::new('│', '│', '│'))
    .bottom_border(LineStyle::new('└', '─', '┴', '┘'));

/// The output format that `--write-out` selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Form {
    Simple,
    Table,
    Fields,
    Json,
}

impl Form {
    pub(super) fn parse(name: &str) -> Option<Form> {
        Form::from_str(name, false).ok()
    }

    pub(super) fn status(self, status: &SnapshotStatus) -> String {
        let (hash, revision, keys, bytes) =
            (status.hash, status.revision, status.keys, status.bytes);
        let version = &status.version;
        match self {
            Form::Json => serde_json::to_string(status).expect("all fields are valid JSON") + "\n",
            Form::Fields => format!(
                "\"Hash\" : {hash}\n\"Revision\" : {revision}\n\"Keys\" : {keys}\n\
                 \"Size\" : {bytes}\n\"Version\" : {version}\n"
            ),
            Form::Simple | Form::Table => self.row([
                ("HASH", format!("{hash:x}")),
                ("REVISION", revision.to_string()),
                ("TOTAL KEYS", keys.to_string()),
                ("TOTAL SIZE", rounded_bytes(bytes)),
                ("VERSION", version.clone()),
            ]),
        }
    }

    pub(super) fn hash_kv(self, hash: &HashKv) -> String {
        let (hash, revision, compacted) = (hash.hash, hash.hash_revision, hash.compact_revision);
        match self {
            Form::Json => format!(
                "{{\"hash\":{hash},\"hashRevision\":{revision},\"compactRevision\":{compacted}}}\n"
            ),
            Form::Fields => format!(
                "\"Hash\" : {hash}\n\"Hash revision\" : {revision}\n\
                 \"Compact revision\" : {compacted}\n"
            ),
            Form::Simple | Form::Table => self.row([
                ("HASH", hash.to_string()),
                ("HASH REVISION", revision.to_string()),
                ("COMPACT REVISION", compacted.to_string()),
            ]),
        }
    }

    fn row<const N: usize>(self, columns: [(&str, String); N]) -> String {
        let headers = columns.each_ref().map(|(header, _)| *header);
        self.rows(headers, &[columns.map(|(_, value)| value)])
    }

    /// Formats a table, or a plain list of the values of each row.
    pub(super) fn rows<const N: usize>(self, headers: [&str; N], rows: &[[String; N]]) -> String {
        if self == Form::Simple {
            return rows.iter().map(|row| row.join(", ") + "\n").collect();
        }

        let mut table = Table::new();
        table
            .load_style(ETCD_TABLE)
            .set_header(headers)
            .add_rows(rows);
        for column in table.column_iter_mut() {
            column.set_cell_alignment(CellAlignment::Right);
        }

        // etcd puts the odd space of a centred header on the right, and comfy-table on the left.
        let widths = table
            .column_max_content_widths()
            .into_iter()
            .map(usize::from);
        table.set_header(
            widths
                .zip(headers)
                .map(|(width, text)| format!("{text:^width$}")),
        );
        format!("{table}\n")
    }
}

/// Returns printable text unchanged, and escapes anything else.
pub(super) fn printable(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.contains(is_control_or_direction) => text.to_owned(),
        _ => bytes.escape_ascii().to_string(),
    }
}

/// Like [`printable`], but text keeps its lines and tabs.
pub(super) fn printable_value(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) => escape_controls(text).into_owned(),
        Err(_) => printable(bytes),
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
    let decimals = usize::from(number < 10.0);
    format!("{number:.decimals$} {}", UNITS[power as usize])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_has_etcdutls_layout_and_counts_columns() {
        let rows = [["abcde", "1"], ["東京", ""]].map(|row| row.map(str::to_owned));
        let expected = "\
┌───────┬──────┐
│  ID   │ HASH │
├───────┼──────┤
│ abcde │    1 │
│  東京 │      │
└───────┴──────┘
";
        assert_eq!(Form::Table.rows(["ID", "HASH"], &rows), expected);
    }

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
