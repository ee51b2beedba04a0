//! Reads what is left of a damaged log, without changing it.
//!
//! Each record carries the checksum from which the next one starts, so the reader can verify records
//! again after a damaged one. Damage to entries that the store already has therefore costs nothing.

use std::path::Path;

use bytes::Bytes;
use raft::eraftpb::{Entry, HardState};

use super::disk::DiskDirectory;
use super::error::WalError;
use super::record::{Envelope, LENGTH_BYTES, Record};
use super::scan::{self, Remainder};
use super::segment::{self, Segment};
use crate::state::log_id::LogId;

#[derive(Default)]
pub(crate) struct LogRemains {
    /// The readable entries from the applied one on, committed or not. There may be gaps.
    pub(crate) entries: Vec<Entry>,
    /// The last entry that is known to have existed.
    pub(crate) last_index: u64,
    /// Why there may have been entries after `last_index`.
    pub(crate) open_end: Option<String>,
    hard_state: HardState,
}

impl LogRemains {
    /// `member_id` and `applied` come from the store.
    pub(crate) fn read(
        path: &Path,
        member_id: Option<u64>,
        applied: LogId,
    ) -> Result<LogRemains, WalError> {
        let dir = DiskDirectory(path.to_owned());
        let ids = segment::list(&dir)?;
        let mut log = LogRemains::default();
        if ids.is_empty() {
            log.open_end = Some(format!(
                "{} contains no raft log; pass the member's --wal-dir as --source-wal-dir",
                path.display()
            ));
        }
        let mut crc = None;
        for id in &ids[segment::first_needed(&ids, applied.index).unwrap_or(0)..] {
            let segment = Segment::open(&dir, *id)?;
            let mut bytes = readable_bytes(&segment)?;
            let ends_in_zeros = bytes.ends_with(&[0; LENGTH_BYTES]);
            let mut is_end_sound = false;
            if let Ok(metadata) = scan::metadata(&segment) {
                let owner = metadata.member_id;
                if !metadata.is_stele {
                    return Err(WalError::WrittenByEtcd(path.to_owned()));
                }
                if let Some(member_id) = member_id.filter(|id| *id != owner) {
                    return Err(WalError::OtherMember { owner, member_id });
                }
                // What looks like a torn write counts as damage, because it may be a damaged one.
                if ids.last() == Some(id)
                    && let Ok(scanned) = scan::scan(&dir, &[], &segment, metadata, |_, _, _| Ok(()))
                    && scanned.remainder != Remainder::TornWrite
                {
                    bytes.truncate(scanned.end as usize);
                    is_end_sound = scanned.loss.is_none();
                }
            }
            log.last_index = log.last_index.max(id.first_index.saturating_sub(1));
            let end = log.add_segment(&segment, &bytes, &mut crc, applied);
            if ids.last() == Some(id)
                && !(ends_in_zeros && (is_end_sound || (1..bytes.len()).contains(&end)))
            {
                let file = segment.path.display();
                log.open_end = Some(format!("{file} was cut short, or a later file is missing"));
            }
        }
        if log.last_index < applied.index {
            log.last_index = applied.index;
            log.open_end
                .get_or_insert_with(|| "the raft log ends before the store".to_owned());
        }
        Ok(log)
    }

    /// Returns where the last frame ends. `crc` is the checksum of the previous record.
    fn add_segment(
        &mut self,
        segment: &Segment,
        bytes: &Bytes,
        crc: &mut Option<u32>,
        applied: LogId,
    ) -> usize {
        let used = bytes
            .iter()
            .rposition(|byte| *byte != 0)
            .map_or(0, |at| at + 1);
        let mut offset = 0;
        while offset < used {
            let (mut record, mut step) = (None, LENGTH_BYTES);
            if let Some((envelope, frame_bytes)) = Envelope::parse(bytes, offset) {
                let previous = crc.replace(envelope.crc).unwrap_or(envelope.crc);
                record = envelope
                    .follows(previous)
                    .then(|| envelope.into_record())
                    .flatten();
                step = frame_bytes;
            }
            if !record.is_some_and(|record| self.add(record, applied)) {
                let file = segment.path.display();
                self.open_end
                    .get_or_insert_with(|| format!("{file} is damaged at byte {offset}"));
            }
            offset += step;
        }
        offset
    }

    /// Returns false if the record cannot be right.
    fn add(&mut self, record: Record, applied: LogId) -> bool {
        match record {
            Record::Crc | Record::Metadata(_) => {}
            // No checksum covers the type of a record, so this one may have been an entry.
            Record::State(state) if state.term < self.hard_state.term => return false,
            Record::State(state) => {
                self.last_index = self.last_index.max(state.commit);
                // After damage, the commit index may refer to entries that have replaced ours.
                if self.open_end.is_none() {
                    self.hard_state = state;
                }
            }
            Record::Snapshot(base) => {
                self.entries.retain(|it| it.index <= self.hard_state.commit);
                (self.last_index, self.open_end) = (base.index, None);
            }
            Record::Entry(entry) => {
                // In the damaged part, a new leader may have replaced uncommitted entries.
                let follows_damage = self.open_end.take().is_some();
                let is_replaced = |old: &mut Entry| {
                    old.index >= entry.index
                        || (follows_damage
                            && old.term != entry.term
                            && old.index > self.hard_state.commit)
                };
                while self.entries.pop_if(is_replaced).is_some() {}
                self.last_index = entry.index;
                if entry.index >= applied.index {
                    self.entries.push(entry);
                }
            }
        }
        true
    }
}

/// The content of a segment. Pages that the disk cannot read are filled so that they are damage.
fn readable_bytes(segment: &Segment) -> Result<Bytes, WalError> {
    const PAGE_BYTES: usize = 4096;
    let mut bytes = vec![0xff; segment.size()? as usize];
    for (at, page) in bytes.chunks_mut(PAGE_BYTES).enumerate() {
        if let Ok(read) = segment.file.read((at * PAGE_BYTES) as u64, page.len()) {
            page.copy_from_slice(&read);
        }
    }
    Ok(bytes.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::formats::wal::tests::{OWNER, state};
    use crate::formats::wal::{Wal, WalSettings};
    use crate::test_settings::stride;

    /// Entries 2 and 3 of term 2 are replaced, so no damage may bring them back unnoticed.
    #[test]
    fn no_flipped_bit_or_cut_loses_an_entry_unnoticed() {
        let dir = tempfile::tempdir().unwrap();
        let (settings, base) = (WalSettings::on_disk(dir.path()), LogId::default());
        let settings = WalSettings {
            segment_bytes: 4096,
            ..settings
        };
        let log = Wal::create(&settings, OWNER, base, &state(2, 0, 0), &[]).unwrap();
        for (index, term) in [(1, 2), (2, 2), (3, 2), (2, 3), (3, 3), (4, 3)] {
            // With a sector of zeros, the damaged last write looks like a torn one.
            let zeros = vec![0; if index == 4 { 1024 } else { 0 }];
            let entry = Entry {
                index,
                term,
                data: [b"data", &zeros[..]].concat().into(),
                ..Entry::default()
            };
            log.persist(None, &[entry], Some(state(term, 0, 1)))
                .unwrap();
        }
        let written = log.read(1, 5, u64::MAX).unwrap();
        let path = segment::list(&*settings.dir).unwrap()[0].path(&*settings.dir);
        let sound = std::fs::read(&path).unwrap();
        let read = |bytes: &[u8]| {
            std::fs::write(&path, bytes).unwrap();
            LogRemains::read(dir.path(), None, base).unwrap()
        };
        let whole = read(&sound);
        assert_eq!((&whole.entries, whole.open_end), (&written, None));
        let end = sound.iter().rposition(|byte| *byte != 0).unwrap();
        for at in (0..end).step_by(stride()) {
            assert!(read(&sound[..at]).open_end.is_some(), "cut at {at}");
            for bit in 0..8 {
                let mut bytes = sound.clone();
                bytes[at] ^= 1 << bit;
                let found = read(&bytes);
                assert!(
                    found.entries.iter().all(|it| written.contains(it)),
                    "{at}/{bit}"
                );
                assert!(
                    found.last_index == 4 || found.open_end.is_some(),
                    "{at}/{bit}"
                );
            }
        }
    }
}
