//! Tests the raft log in isolation on the simulated disk.
//!
//! In a simulated cluster, writes are small and crashes rarely interrupt one. Here every crash
//! interrupts a write or a log repair, and writes span many sectors. No crash may look like a loss.

use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use stele::internals::LogId;
use stele::internals::wal::{Entry, HardState, Losses, Metadata, Wal, WalError};

use super::disk::Disk;
use super::seeds;

const CRASHES_PER_SEED: usize = 20;

const OWNER: Metadata = Metadata {
    member_id: 1,
    cluster_id: 1,
    is_stele: true,
};

/// The contents of a log.
#[derive(Clone, Default, PartialEq)]
struct Model {
    base: LogId,
    entries: Vec<Entry>,
    hard_state: HardState,
}

#[test]
fn a_crash_or_a_full_disk_leaves_all_of_a_write_or_none() {
    for seed in seeds() {
        let rng = &mut StdRng::seed_from_u64(seed);
        let (disk, mut model) = (Disk::default(), Model::default());
        let settings = disk.wal_settings();
        let mut wal = Wal::create(&settings, OWNER, model.base, &model.hard_state, &[]).unwrap();
        for _ in 0..CRASHES_PER_SEED {
            for _ in 0..rng.random_range(0..4) {
                model.write(&wal, rng).unwrap();
            }
            model.trim(&wal, rng);
            disk.complete();

            let acknowledged = model.clone();
            disk.fail_after(rng.random_range(0..10));
            if model.write(&wal, rng).is_err() {
                assert!(matches!(
                    wal.persist(None, &[], None),
                    Err(WalError::FailedBefore)
                ));
            }
            // A second crash interrupts the log's recovery from the first crash.
            for _ in 0..rng.random_range(1..3) {
                disk.crash(rng);
                let history = model.base.index - acknowledged.base.index;
                let opened = Wal::open(
                    &settings,
                    OWNER.member_id,
                    model.base.index,
                    history,
                    Losses::Refused,
                );
                wal = opened
                    .unwrap_or_else(|error| panic!("seed {seed}: {error}"))
                    .unwrap();
            }
            let found = Model::read(&wal);
            assert!(found == acknowledged || found == model, "seed {seed}");
            model = found;
        }
    }
}

impl Model {
    fn read(wal: &Wal) -> Model {
        let base = wal.base();
        Model {
            base,
            entries: wal
                .read(base.index + 1, wal.last_index() + 1, u64::MAX)
                .unwrap(),
            hard_state: wal.hard_state(),
        }
    }

    /// Appends entries. Sometimes they overwrite earlier entries, or follow a snapshot.
    fn write(&mut self, wal: &Wal, rng: &mut StdRng) -> Result<(), WalError> {
        self.hard_state.term += 1;
        let term = self.hard_state.term;
        let snapshot = rng.random_ratio(1, 15).then(|| LogId {
            index: self.base.index + rng.random_range(1..20),
            term,
        });
        if let Some(snapshot) = snapshot {
            (self.base, self.entries) = (snapshot, Vec::new());
        } else if rng.random_ratio(1, 5) {
            self.entries
                .truncate(rng.random_range(0..=self.entries.len()));
        }
        let kept = self.entries.len();
        for _ in 0..rng.random_range(1..5) {
            let max_bytes = [20, 2000][rng.random_range(0..2)];
            self.entries.push(Entry {
                index: self.base.index + self.entries.len() as u64 + 1,
                term,
                data: vec![rng.random_range(0..4); rng.random_range(0..max_bytes)].into(),
                ..Entry::default()
            });
        }
        wal.persist(
            snapshot,
            &self.entries[kept..],
            Some(self.hard_state.clone()),
        )
    }

    fn trim(&mut self, wal: &Wal, rng: &mut StdRng) {
        let count = rng.random_range(self.entries.len().saturating_sub(10)..=self.entries.len());
        if let Some(last) = self.entries.drain(..count).next_back() {
            self.base = LogId::from(&last);
        }
        wal.trim(self.base.index);
        wal.purge().unwrap();
    }
}
