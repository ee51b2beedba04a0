//! Appends to the last segment, and starts the next one.
//!
//! A sync is cheapest after a write that only overwrote existing bytes. If the write has grown the
//! file or used a block for the first time, the file system must sync its metadata too. So space is
//! preallocated. While writes are small, that space is also filled with zeros in advance.
//!
//! The last segment always ends in zeros, and the others are truncated to their records. That holds
//! after a power loss too, because a file's new size is durable before a write needs it. So a log
//! that does not end in zeros was cut short, or has lost its last segment.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use fail::fail_point;
use raft::eraftpb::{Entry, HardState};

use super::disk::{Directory, DiskDirectory};
use super::error::WalError;
use super::index::Location;
use super::record::{Encoder, LENGTH_BYTES, MAX_FRAMING_BYTES, Metadata};
use super::segment::{Segment, SegmentId};
use crate::metrics;

/// Segments are smaller than etcd's 64 MB, because startup reads whole segments and a purge deletes
/// only whole segments. Starting a new segment costs one extra sync.
pub(crate) const SEGMENT_BYTES: u64 = 8 << 20;

/// A segment grows in steps of 2 MB, so a new member uses little disk space.
const ALLOCATIONS_PER_SEGMENT: u64 = 4;

/// The number of bytes that are filled with zeros at a time.
const ZEROED_BYTES: u64 = 256 << 10;

/// Space is zeroed in advance only while the mean write is at most this large. Zeroing writes every
/// byte twice, and saves time only if a block gets several syncs.
const SMALL_WRITE_BYTES: u64 = 2 << 10;

/// The mean size of a write follows about this many writes.
const MEAN_WRITES: u64 = 32;

/// Zeros are written page by page. Linux would cache a larger block of zeros as one unit, and every
/// later append would mark that whole unit dirty.
const PAGE_BYTES: u64 = 4096;

/// A write larger than this is passed to the kernel in parts, which limits the buffer's size.
const BUFFER_BYTES: usize = 1 << 20;

/// The file name that a new segment has until its first write is durable. etcd's tools ignore a
/// file with this name.
const TEMPORARY: &str = "0.tmp";

/// Where and how a log is written.
#[derive(Clone)]
pub struct WalSettings {
    pub dir: Arc<dyn Directory>,
    /// Once a segment reaches this size, the next write starts a new segment.
    pub segment_bytes: u64,
    /// If true, appends return before they are durable.
    pub unsafe_no_fsync: bool,
}

impl WalSettings {
    pub fn on_disk(dir: &Path) -> WalSettings {
        WalSettings {
            dir: Arc::new(DiskDirectory(dir.to_owned())),
            segment_bytes: SEGMENT_BYTES,
            unsafe_no_fsync: false,
        }
    }
}

/// Writes one segment.
pub(super) struct SegmentWriter {
    settings: WalSettings,
    metadata: Metadata,
    pub(super) segment: Arc<Segment>,
    /// The file offset at which the encoder's buffer will be written.
    pub(super) offset: u64,
    file_size: u64,
    /// The file offset up to which zeros have been written in advance.
    zeroed: u64,
    mean_write_bytes: u64,
    /// The file's name until its first write is durable.
    temporary: Option<String>,
    encoder: Encoder,
    /// The locations of the entries of the last write.
    pub(super) locations: Vec<Location>,
}

impl SegmentWriter {
    /// Continues a segment whose last record ends at `offset` and has the checksum `crc`.
    pub(super) fn resume(
        settings: WalSettings,
        metadata: Metadata,
        segment: Segment,
        offset: u64,
        crc: u32,
    ) -> Result<SegmentWriter, WalError> {
        Ok(SegmentWriter {
            settings,
            metadata,
            file_size: segment.size()?,
            segment: Arc::new(segment),
            offset,
            zeroed: offset,
            mean_write_bytes: 0,
            temporary: None,
            encoder: Encoder {
                buffer: Vec::new(),
                crc,
            },
            locations: Vec::new(),
        })
    }

    /// Begins a segment, in the file `spare` if given. It becomes part of the log with its first
    /// write.
    pub(super) fn begin(
        settings: WalSettings,
        metadata: Metadata,
        id: SegmentId,
        crc: u32,
        spare: Option<String>,
    ) -> Result<SegmentWriter, WalError> {
        let (dir, path) = (&settings.dir, id.path(&*settings.dir));
        // If somebody has deleted the spare, a new file serves as well.
        let (file, name) = match spare.and_then(|name| Some((dir.lock(&name).ok()?, name))) {
            Some(spare) => spare,
            None => {
                let file = dir
                    .create(TEMPORARY)
                    .map_err(WalError::io("create", &path))?;
                (file, TEMPORARY.to_owned())
            }
        };
        let mut writer =
            SegmentWriter::resume(settings, metadata, Segment { id, path, file }, 0, crc)?;
        writer.temporary = Some(name);
        writer.encoder.segment_header(&metadata);
        Ok(writer)
    }

    /// Begins the segment after this one.
    pub(super) fn begin_next(
        &self,
        first_index: u64,
        spare: Option<String>,
    ) -> Result<SegmentWriter, WalError> {
        let id = SegmentId {
            sequence: self.segment.id.sequence + 1,
            first_index,
        };
        let settings = self.settings.clone();
        let mut next = SegmentWriter::begin(settings, self.metadata, id, self.encoder.crc, spare)?;
        next.mean_write_bytes = self.mean_write_bytes;
        Ok(next)
    }

    pub(super) fn is_full(&self) -> bool {
        self.offset >= self.settings.segment_bytes
    }

    /// Lets the caller add records that precede the entries of the next write.
    pub(super) fn encoder(&mut self) -> &mut Encoder {
        &mut self.encoder
    }

    /// Writes the entries and the state, and syncs them.
    pub(super) fn write(&mut self, entries: &[Entry], state: &HardState) -> Result<(), WalError> {
        let (start, began) = (self.offset, Instant::now());
        let written = self.write_records(entries, state);
        written.map_err(WalError::io("write", &self.segment.path))?;
        let sync_began = Instant::now();
        metrics::DISK_WAL_WRITE_BYTES_TOTAL.add((self.offset - start) as i64);
        metrics::DISK_WAL_WRITE_DURATION_SECONDS.observe((sync_began - began).as_secs_f64());
        if self.temporary.is_some() || !self.settings.unsafe_no_fsync {
            self.sync()
                .map_err(WalError::io("sync", &self.segment.path))?;
            metrics::DISK_WAL_FSYNC_DURATION_SECONDS.observe(sync_began.elapsed().as_secs_f64());
        }
        Ok(())
    }

    /// Frees the preallocated space, once the next segment is durable.
    pub(super) fn seal(self) -> Result<(), WalError> {
        let truncated = self.segment.file.truncate(self.offset);
        truncated.map_err(WalError::io("truncate", &self.segment.path))
    }

    fn write_records(&mut self, entries: &[Entry], state: &HardState) -> io::Result<()> {
        let start = self.offset;
        let framed = |entry: &Entry| entry.data.len() + entry.context.len() + MAX_FRAMING_BYTES;
        let bytes = self.encoder.buffer.len() + entries.iter().map(framed).sum::<usize>();
        self.reserve((bytes + MAX_FRAMING_BYTES + LENGTH_BYTES) as u64)?;
        self.locations.clear();
        for entry in entries {
            if self.encoder.buffer.len() >= BUFFER_BYTES {
                self.write_buffer()?;
            }
            let (before, previous_crc) = (self.encoder.buffer.len(), self.encoder.crc);
            self.encoder.entry(entry);
            self.locations.push(Location {
                sequence: self.segment.id.sequence,
                offset: self.offset + before as u64,
                frame_bytes: (self.encoder.buffer.len() - before) as u32,
                previous_crc,
            });
        }
        self.encoder.state(state);
        self.write_buffer()?;
        let earlier_bytes = self.mean_write_bytes * (MEAN_WRITES - 1);
        self.mean_write_bytes = (earlier_bytes + self.offset - start) / MEAN_WRITES;
        if self.offset >= self.zeroed && self.mean_write_bytes <= SMALL_WRITE_BYTES {
            self.write_zeros()?;
        }
        debug_assert!(self.offset < self.file_size, "the segment ends in zeros");
        Ok(())
    }

    /// Makes room for a write. The file usually grows one write ahead, which needs no extra sync.
    fn reserve(&mut self, bytes: u64) -> io::Result<()> {
        let full = self.settings.segment_bytes;
        let (step, end) = (full / ALLOCATIONS_PER_SEGMENT, self.offset + bytes);
        let margin = (step / 16).max(1).next_multiple_of(LENGTH_BYTES as u64);
        let wanted = end
            + if end < full {
                (2 * bytes).clamp(margin, step.max(margin))
            } else {
                0
            };
        if wanted <= self.file_size {
            return Ok(());
        }
        let is_needed_now = end > self.file_size;
        // A full segment takes no further write, so more space would only be freed again.
        self.file_size = wanted.next_multiple_of(if wanted < full { step } else { margin });
        self.segment.file.allocate(self.file_size)?;
        if is_needed_now && self.temporary.is_none() && !self.settings.unsafe_no_fsync {
            self.segment.file.sync()?;
        }
        Ok(())
    }

    fn write_buffer(&mut self) -> io::Result<()> {
        fail_point!("wal_write", |_| Err(io::ErrorKind::StorageFull.into()));
        let end = self.offset + self.encoder.buffer.len() as u64;
        self.segment.file.write(self.offset, &self.encoder.buffer)?;
        self.encoder.buffer.clear();
        self.offset = end;
        Ok(())
    }

    fn write_zeros(&mut self) -> io::Result<()> {
        let end = self
            .file_size
            .min(self.settings.segment_bytes)
            .min(self.offset + ZEROED_BYTES);
        self.zeroed = self.offset.next_multiple_of(PAGE_BYTES);
        while self.zeroed + PAGE_BYTES <= end {
            self.segment
                .file
                .write(self.zeroed, &[0; PAGE_BYTES as usize])?;
            self.zeroed += PAGE_BYTES;
        }
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        self.segment.file.sync()?;
        if let Some(name) = self.temporary.take() {
            self.settings.dir.rename(&name, &self.segment.id.name())?;
            self.settings.dir.sync()?;
        }
        Ok(())
    }
}
