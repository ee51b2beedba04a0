//! The column families and their names in RocksDB.

/// A RocksDB column family. All of them are written in one atomic batch and
/// flushed in one atomic flush.
///
/// | column | key | value |
/// |---|---|---|
/// | `Current` | user key; the empty key for the store's revision | sub-revision and the encoded `KeyValue` |
/// | `Log` | revision (main, sub) | the change, and the key's previous state |
/// | `Deleted` | by user key, and by revision | deletions and superseded values, until they are compacted |
/// | `Values` | revision (main, sub) | the whole `KeyValue` of a put, if its value is large |
/// | `Meta` | a name | applied index, compaction, counts, leases, alarms, members |
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Column {
    Current,
    Log,
    Deleted,
    Values,
    Meta,
}

impl Column {
    /// All columns, in the order of their discriminants.
    pub const ALL: [Column; 5] = [
        Column::Current,
        Column::Log,
        Column::Deleted,
        Column::Values,
        Column::Meta,
    ];

    /// The name in RocksDB's manifest: part of the on-disk format.
    pub const fn name(self) -> &'static str {
        match self {
            Column::Current => "current",
            Column::Log => "log",
            Column::Deleted => "deleted",
            Column::Values => "values",
            // RocksDB requires a column named "default", so the smallest column uses that name.
            Column::Meta => "default",
        }
    }
}
