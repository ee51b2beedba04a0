//! The blob files, which hold the large values: how much of each is garbage, and which keys it has.
//!
//! RocksDB's C interface offers neither. We read the sizes from its description of the column, and
//! the keys from the file, whose format is in RocksDB's `db/blob/blob_log_format.h`.

use std::fs::File;
use std::io::{self, BufReader, Read as _};

use super::Generation;
use crate::state::storage::{Column, StorageError};

const FILE_HEADER_BYTES: i64 = 30;

/// A record's header: the lengths of key and value, an unused field, and two checksums.
const RECORD_HEADER_BYTES: usize = 32;

/// The keys of `Values` are revisions, so a longer key means that the file is damaged.
const MAX_KEY_BYTES: u64 = 64;

type Keys = Vec<Vec<u8>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::state::storage) struct BlobFile {
    pub(in crate::state::storage) number: u64,
    pub(in crate::state::storage) records: u64,
    pub(in crate::state::storage) bytes: u64,
    /// The size of the records that no table file refers to any more.
    pub(in crate::state::storage) garbage_bytes: u64,
}

impl Generation {
    /// The live blob files of `Values`, oldest first.
    pub(in crate::state::storage) fn blob_files(&self) -> Result<Vec<BlobFile>, StorageError> {
        let handle = self.handle(Column::Values);
        let text = self.db.property_value_cf(handle, "rocksdb.sstables")?;
        let text = text.unwrap_or_default();
        let lines = text.lines().filter(|it| it.starts_with("blob_file_number"));
        let unknown = |line| StorageError::Engine(format!("unknown kind of blob file: {line}"));
        lines
            .map(|line| BlobFile::parse(line).ok_or_else(|| unknown(line)))
            .collect()
    }

    /// Opens a blob file and reads its keys. `None` if RocksDB has deleted the file meanwhile.
    pub(in crate::state::storage) fn open_blob_file(
        &self,
        blob: &BlobFile,
    ) -> Result<Option<(File, Keys)>, StorageError> {
        let path = self.db.path().join(format!("{:06}.blob", blob.number));
        let read = |file| blob.read_keys(&file).map(|keys| Some((file, keys)));
        match File::open(&path).and_then(read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            opened => opened.map_err(|error| StorageError::files(&path, &error)),
        }
    }
}

impl BlobFile {
    pub(in crate::state::storage) fn live_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.garbage_bytes)
    }

    fn parse(line: &str) -> Option<BlobFile> {
        let field = |name| {
            let mut words = line.split_whitespace().skip_while(|word| *word != name);
            words.nth(1)?.parse().ok()
        };
        Some(BlobFile {
            number: field("blob_file_number:")?,
            records: field("total_blob_count:")?,
            bytes: field("total_blob_bytes:")?,
            garbage_bytes: field("garbage_blob_bytes:")?,
        })
    }

    /// Verifies no checksum, because the keys serve only to look values up.
    fn read_keys(&self, file: &File) -> io::Result<Keys> {
        let mut file = BufReader::with_capacity(64 << 10, file);
        file.seek_relative(FILE_HEADER_BYTES)?;
        let read_key = |_| {
            let mut header = [0; RECORD_HEADER_BYTES];
            file.read_exact(&mut header)?;
            let (fields, _) = header.as_chunks();
            let [key_bytes, value_bytes] = [fields[0], fields[1]].map(u64::from_le_bytes);
            if key_bytes > MAX_KEY_BYTES || value_bytes > self.bytes {
                return Err(io::Error::other("the header of a record is damaged"));
            }
            let mut key = vec![0; key_bytes as usize];
            file.read_exact(&mut key)?;
            file.seek_relative(value_bytes as i64).map(|()| key)
        };
        (0..self.records).map(read_key).collect()
    }
}
