//! Quotas: limits on the live keys and bytes under a prefix.
//!
//! The quotas are replicated rows of `Meta`. Their usage is measured when a state is opened or a
//! quota is set, and then updated by each command, so checking a quota needs no storage reads.
//!
//! Some of the quotas store a [`WriteRate`]. They refuse nothing here, because `rpc` enforces the
//! rates.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use thiserror::Error;

use crate::proto::etcdserverpb::PutRequest;
use crate::proto::space::{Quota, QuotaStatus, WriteRate};
use crate::state::mvcc::indexes::counts::Counts;
use crate::state::mvcc::indexes::size::Size;
use crate::state::mvcc::range::{KeyRange, prefix_range};
use crate::state::storage::{Column, Generation, Lookup, MetaRows, StorageError, decode_meta};

/// Each `Quota` is stored in `Meta` under this prefix plus the key prefix that it limits.
const ROW_PREFIX: &[u8] = b"quota/";

/// Quotas are limited in number, because each quota adds four metrics and makes every commit copy
/// 16 more bytes.
const MAX_QUOTAS: usize = if cfg!(test) { 8 } else { 1000 };

/// Why a write or a quota change was refused. Every member gets the same error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum QuotaError {
    #[error("prefix quota exceeded: the prefix would have {needed} keys, but its limit is {limit}")]
    Keys { needed: i64, limit: i64 },
    #[error(
        "prefix quota exceeded: the prefix would have {needed} bytes, but its limit is {limit}"
    )]
    Bytes { needed: i64, limit: i64 },
    #[error("a cluster can have at most {MAX_QUOTAS} quotas")]
    TooMany,
    #[error("this prefix has no quota")]
    NotFound,
}

/// The growth that one command causes under each quota, keyed by the quota's position in the list.
pub(super) type QuotaGrowth = BTreeMap<usize, Size>;

/// Cheap to clone. The three lists are parallel and sorted by prefix.
#[derive(Clone, Default)]
pub(crate) struct Quotas {
    quotas: Arc<Vec<Quota>>,
    /// For each quota, the position of the nearest quota that encloses it.
    parents: Arc<Vec<Option<usize>>>,
    used: Arc<Vec<Size>>,
}

impl Quotas {
    /// Loads the quotas and measures their usage. `counts` must be up to date, including its byte
    /// sizes.
    pub(crate) fn open(generation: &Generation, counts: &Counts) -> Result<Quotas, StorageError> {
        let quotas = quotas_in(generation)?;
        let used = quotas.iter().map(|it| measure(it, generation, counts));
        let mut opened = Quotas {
            used: Arc::new(used.collect::<Result<_, _>>()?),
            quotas: Arc::new(quotas),
            parents: Arc::default(),
        };
        opened.find_parents();
        Ok(opened)
    }

    pub(crate) fn list(&self) -> Vec<QuotaStatus> {
        let status = |(quota, used): (&Quota, &Size)| QuotaStatus {
            quota: Some(quota.clone()),
            keys: used.keys,
            bytes: used.bytes,
        };
        let all = self.quotas.iter().zip(&*self.used);
        let of_sizes = all.filter(|(quota, _)| WriteRate::from_stored(quota).is_none());
        of_sizes.map(status).collect()
    }

    pub(crate) fn write_rates(&self) -> Vec<WriteRate> {
        let rates = self.quotas.iter().filter_map(WriteRate::from_stored);
        rates.collect()
    }

    pub(crate) fn has_write_rates(&self) -> bool {
        WriteRate::may_be_among(&self.quotas)
    }

    pub(crate) fn write_rates_of(&self, key: &[u8]) -> Vec<WriteRate> {
        let key = WriteRate::stored_prefix(key);
        let end = self.quotas.partition_point(|quota| quota.prefix <= key);
        let covering = self.covering(&key, end).map(|at| &self.quotas[at]);
        covering.filter_map(WriteRate::from_stored).collect()
    }

    /// The usage of the quota on `prefix`, or `None` if the prefix has no quota.
    pub(super) fn used(&self, prefix: &[u8]) -> Option<Size> {
        self.search(prefix).ok().map(|at| self.used[at])
    }

    pub(crate) fn set(
        &mut self,
        rows: &mut impl MetaRows,
        quota: &Quota,
        used: Size,
    ) -> Result<(), QuotaError> {
        // Copy the prefix, because a slice of the request would keep the whole raft entry in
        // memory.
        let prefix = Bytes::copy_from_slice(&quota.prefix);
        let copy = Quota { prefix, ..*quota };
        match self.search(&quota.prefix) {
            Ok(at) => Arc::make_mut(&mut self.quotas)[at] = copy,
            Err(_) if self.quotas.len() >= MAX_QUOTAS => return Err(QuotaError::TooMany),
            Err(at) => {
                Arc::make_mut(&mut self.quotas).insert(at, copy);
                Arc::make_mut(&mut self.used).insert(at, used);
                self.find_parents();
            }
        }
        put_quota(rows, quota);
        Ok(())
    }

    pub(crate) fn remove(
        &mut self,
        rows: &mut impl MetaRows,
        prefix: &[u8],
    ) -> Result<(), QuotaError> {
        let at = self.search(prefix).map_err(|_| QuotaError::NotFound)?;
        Arc::make_mut(&mut self.quotas).remove(at);
        Arc::make_mut(&mut self.used).remove(at);
        self.find_parents();
        rows.delete_meta(&[ROW_PREFIX, prefix].concat());
        Ok(())
    }

    /// Adds the growth of one key to every quota that covers it.
    pub(super) fn note(&self, sums: &mut QuotaGrowth, key: &[u8], growth: Size) {
        if growth != Size::ZERO {
            let end = self.quotas.partition_point(|quota| quota.prefix <= key);
            for at in self.covering(key, end) {
                *sums.entry(at).or_default() += growth;
            }
        }
    }

    /// Fails if the growth would exceed a quota. Usage that does not grow is not checked, so a
    /// prefix that is already above its limit can still shrink.
    pub(crate) fn check(&self, sums: &QuotaGrowth) -> Result<(), QuotaError> {
        for (&at, &growth) in sums {
            let (quota, size) = (&self.quotas[at], self.used[at] + growth);
            let (needed, limit) = (size.keys, quota.max_keys);
            if growth.keys > 0 && limit > 0 && needed > limit {
                return Err(QuotaError::Keys { needed, limit });
            }
            let (needed, limit) = (size.bytes, quota.max_bytes);
            if growth.bytes > 0 && limit > 0 && needed > limit {
                return Err(QuotaError::Bytes { needed, limit });
            }
        }
        Ok(())
    }

    /// Like [`Quotas::check`], for puts of distinct keys. `size_of` returns a key's present size.
    pub(crate) fn check_puts<E>(
        &self,
        puts: &[&PutRequest],
        size_of: impl Fn(&[u8]) -> Result<Size, E>,
    ) -> Result<Option<QuotaError>, E> {
        let mut sums = QuotaGrowth::new();
        for put in puts {
            let after = Size::one(put.key.len() + put.value.len());
            self.note(&mut sums, &put.key, after - size_of(&put.key)?);
        }
        Ok(self.check(&sums).err())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.quotas.is_empty()
    }

    pub(super) fn grow(&mut self, sums: &QuotaGrowth) {
        for (&at, &growth) in sums {
            Arc::make_mut(&mut self.used)[at] += growth;
        }
    }

    fn search(&self, prefix: &[u8]) -> Result<usize, usize> {
        self.quotas.binary_search_by_key(&prefix, |it| &it.prefix)
    }

    /// The quotas that cover `key`, innermost first. `end` is the position where the key would be
    /// inserted in the sorted list. Only the quota at `end - 1` and its ancestors can cover the
    /// key.
    fn covering(&self, key: &[u8], end: usize) -> impl Iterator<Item = usize> {
        std::iter::successors(end.checked_sub(1), |&at| self.parents[at])
            .skip_while(|&at| !key.starts_with(&self.quotas[at].prefix))
    }

    fn find_parents(&mut self) {
        self.parents = Arc::default();
        for at in 0..self.quotas.len() {
            let parent = self.covering(&self.quotas[at].prefix, at).next();
            Arc::make_mut(&mut self.parents).push(parent);
        }
    }
}

pub(crate) fn measure(
    quota: &Quota,
    generation: &Generation,
    counts: &Counts,
) -> Result<Size, StorageError> {
    assert_eq!(counts.bytes_revision(), counts.revision());
    let (key, range_end) = prefix_range(&quota.prefix);
    let (size, _) = counts.measure(generation.columns(), &KeyRange::new(&key, &range_end))?;
    Ok(size)
}

/// The quotas of a state, sorted by prefix.
pub(crate) fn quotas_in(state: &impl Lookup) -> Result<Vec<Quota>, StorageError> {
    let rows = state.scan_prefix(Column::Meta, ROW_PREFIX)?;
    rows.iter()
        .map(|(key, row)| decode_meta(key, row))
        .collect()
}

pub(crate) fn put_quota(rows: &mut impl MetaRows, quota: &Quota) {
    let key = [ROW_PREFIX, &quota.prefix].concat();
    rows.put_meta(&key, &quota.encode_to_vec());
}
