//! The blob files, which hold the large values: how much of each is garbage, and which keys it has.
//!
//! RocksDB's C interface offers neither. We read the sizes from its description of the column, and
//! the keys from the file, whose format is in RocksDB's `db/blob/blob_log_format.h`.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::ErrorKind::{InvalidData, UnexpectedEof};
use std::io::{self, BufReader, Read as _};

use super::Generation;
use crate::state::storage::{Column, StorageError};

const FILE_HEADER_BYTES: i64 = 30;

/// A record's header: the lengths of key and value, an unused field, and two checksums.
const RECORD_HEADER_BYTES: usize = 32;

/// The keys of `Values` are revisions, so a longer key means that the file is damaged.
const MAX_KEY_BYTES: u64 = 64;

/// A compressed value begins with its original length, as a varint of at most this size.
const MAX_VARINT_BYTES: usize = 5;

/// What a blob file has, including its garbage.
#[derive(Default)]
pub(in crate::state::storage) struct BlobContents {
    pub(in crate::state::storage) keys: Vec<Vec<u8>>,
    /// The size of the values before their compression.
    pub(in crate::state::storage) value_bytes: u64,
}

/// What the search for small files has found, so that it reads no file again in vain.
#[derive(Default)]
pub(in crate::state::storage) struct MeasuredBlobs {
    /// The numbers of the files that are small only by compression.
    pub(in crate::state::storage) large: BTreeSet<u64>,
    /// The count and the size of all blob files at the last search.
    pub(in crate::state::storage) totals: (u64, u64),
    /// The room that the smallest merge of those files needs. `u64::MAX` if few of them are small.
    pub(in crate::state::storage) needed_bytes: u64,
}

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

    /// `None` if RocksDB has deleted the file meanwhile.
    pub(in crate::state::storage) fn read_blob_file(
        &self,
        blob: &BlobFile,
    ) -> Result<Option<BlobContents>, StorageError> {
        let path = self.db.path().join(format!("{:06}.blob", blob.number));
        // Nothing is written. But closing a file that was opened only for reading would look like
        // another program's copy to `node::live_copy`.
        let file = File::options().read(true).write(true).open(&path);
        let file = file.or_else(|_| File::open(&path));
        match file.and_then(|file| blob.read(file)) {
            Ok(contents) => Ok(Some(contents)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) if [InvalidData, UnexpectedEof].contains(&error.kind()) => {
                let error = StorageError::damaged(&path, "has a bad record, or is truncated");
                Err(self.damage.note(error))
            }
            Err(error) => Err(StorageError::files(&path, &error)),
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
    fn read(&self, file: File) -> io::Result<BlobContents> {
        let mut file = BufReader::with_capacity(64 << 10, file);
        file.seek_relative(FILE_HEADER_BYTES)?;

        let mut contents = BlobContents::default();
        for _ in 0..self.records {
            let mut header = [0; RECORD_HEADER_BYTES];
            file.read_exact(&mut header)?;
            let (fields, _) = header.as_chunks();
            let [key_bytes, value_bytes] = [fields[0], fields[1]].map(u64::from_le_bytes);
            if key_bytes > MAX_KEY_BYTES || value_bytes > self.bytes {
                return Err(InvalidData.into());
            }

            let mut key = vec![0; key_bytes as usize];
            file.read_exact(&mut key)?;
            contents.keys.push(key);

            // The file's footer follows even the shortest value.
            let mut start = [0; MAX_VARINT_BYTES];
            file.read_exact(&mut start)?;
            contents.value_bytes += original_bytes(start);
            file.seek_relative(value_bytes as i64 - MAX_VARINT_BYTES as i64)?;
        }
        Ok(contents)
    }
}

fn original_bytes(start: [u8; MAX_VARINT_BYTES]) -> u64 {
    let mut bytes = 0;
    for (position, byte) in start.into_iter().enumerate() {
        bytes |= u64::from(byte & 0x7f) << (7 * position);
        if byte < 0x80 {
            break;
        }
    }
    bytes
}
