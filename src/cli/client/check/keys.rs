//! Compares the members' current keys page by page, and keeps only one page of each in memory.
//!
//! One member's page is read first, and the others' pages end where that one does. etcd counts all keys
//! in the range of each request, so open ranges would take quadratic time.
//!
//! A member that has further keys fills its page before that end. So a step compares only the keys up
//! to the earliest end of a page, and the next step begins after that key.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::try_join_all;
use prost::Message as _;

use crate::cli::client::error::CallError;
use crate::cli::client::member::FoundMember;
use crate::formats::snapshot::{DifferingItem, difference, quoted};
use crate::proto::client::etcdserverpb::kv_client::KvClient;
use crate::proto::client::etcdserverpb::{RangeRequest, RangeResponse};
use crate::proto::client::mvccpb::KeyValue;
use crate::state::storage::keys::successor;

/// The size that a page aims at. A request can limit only the number of keys, so that number follows
/// the size of the last page.
const PAGE_BYTES: usize = 8 << 20;

/// The page size of Kubernetes. It bounds a page if large values follow small ones.
const MAX_PAGE_KEYS: usize = 500;

/// Even the largest values of a default server then stay near [`PAGE_BYTES`].
const FIRST_PAGE_KEYS: usize = 8;

pub(super) struct KeyPages {
    /// The position of the member whose page is read first.
    first_read: usize,
    /// The first key that has not been compared. `None` at the end.
    start: Option<Bytes>,
    page_keys: usize,
    done_keys: u64,
    /// The keys that were left before the last page, plus those that were done then.
    total_keys: u64,
}

impl KeyPages {
    pub(super) fn new(first_read: usize) -> KeyPages {
        KeyPages {
            first_read,
            start: Some("\0".into()),
            page_keys: FIRST_PAGE_KEYS,
            done_keys: 0,
            total_keys: 0,
        }
    }

    pub(super) fn is_finished(&self) -> bool {
        self.start.is_none()
    }

    /// From 0 to 1.
    pub(super) fn done_part(&self) -> f64 {
        self.done_keys as f64 / self.total_keys.max(1) as f64
    }

    /// Returns the keys of the next page that differ. After an error, the same page is next.
    pub(super) async fn compare_next(
        &mut self,
        members: &[FoundMember<'_>],
        revision: i64,
    ) -> Result<Vec<DifferingItem>, CallError> {
        let mut request = RangeRequest {
            key: self.start.clone().expect("a page is left"),
            range_end: "\0".into(),
            limit: self.page_keys as i64,
            revision,
            // A learner serves no other read. The revision makes the result exact.
            serializable: true,
            ..RangeRequest::default()
        };
        let first_page = read_page(&members[self.first_read], &request).await?;
        if first_page.more
            && let Some(last) = first_page.kvs.last()
        {
            request.range_end = successor(&last.key).into();
        }

        let mut others = Vec::from_iter(members);
        others.remove(self.first_read);
        let reading = others.iter().map(|member| read_page(member, &request));
        let mut pages = try_join_all(reading).await?;
        pages.insert(self.first_read, first_page);
        Ok(self.advance(&pages))
    }

    /// Compares one page of each member, and moves past the compared keys.
    fn advance(&mut self, pages: &[RangeResponse]) -> Vec<DifferingItem> {
        let cut_pages = pages.iter().filter(|page| page.more);
        let last_keys = cut_pages.filter_map(|page| page.kvs.last());
        let last_key = last_keys.map(|pair| &pair.key).min();

        let mut by_key = BTreeMap::<&Bytes, Vec<Option<String>>>::new();
        for (position, page) in pages.iter().enumerate() {
            for pair in &page.kvs {
                if last_key.is_none_or(|last_key| pair.key <= last_key) {
                    let values = by_key.entry(&pair.key);
                    values.or_insert_with(|| vec![None; pages.len()])[position] =
                        Some(describe(pair));
                }
            }
        }

        let left_keys = pages.iter().map(|page| page.count.unsigned_abs()).max();
        self.total_keys = self.done_keys + left_keys.unwrap_or_default();
        self.done_keys += by_key.len() as u64;
        self.start = last_key.map(|key| successor(key).into());

        let page_bytes = pages.iter().map(RangeResponse::encoded_len).max();
        let fitting_keys = self.page_keys * PAGE_BYTES / page_bytes.unwrap_or_default().max(1);
        self.page_keys = fitting_keys.clamp(1, MAX_PAGE_KEYS.min(2 * self.page_keys));

        let compared = by_key.into_iter();
        compared
            .filter_map(|(key, values)| difference(&format!("key {}", quoted(key)), values))
            .collect()
    }
}

async fn read_page(
    member: &FoundMember<'_>,
    request: &RangeRequest,
) -> Result<RangeResponse, CallError> {
    let reading = member.call(async |link| {
        let mut kv = KvClient::new(link).max_decoding_message_size(usize::MAX);
        Ok(kv.range(request.clone()).await?.into_inner())
    });
    reading.await.map_err(|error| member.failed("keys", error))
}

/// Shows a checksum in place of the value, which may be a secret.
fn describe(pair: &KeyValue) -> String {
    format!(
        "{} bytes with CRC {:08x}, create_revision {}, mod_revision {}, version {}, lease {:x}",
        pair.value.len(),
        crc32c::crc32c(&pair.value),
        pair.create_revision,
        pair.mod_revision,
        pair.version,
        pair.lease
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares stores in which each key has `value_bytes`. Returns the differing items, and the size
    /// of the largest page in keys.
    fn compare(stores: &[Vec<u32>], value_bytes: usize) -> (Vec<String>, usize) {
        let value = Bytes::from(vec![7; value_bytes]);
        let mut pages = KeyPages::new(0);
        let (mut items, mut most_keys) = (Vec::new(), 0);
        while let Some(start) = pages.start.clone() {
            let page_of = |store: &Vec<u32>| {
                let pairs = store.iter().map(|number| KeyValue {
                    key: format!("{number:04}").into(),
                    value: value.clone(),
                    ..KeyValue::default()
                });
                let mut kvs = Vec::from_iter(pairs.filter(|pair| pair.key >= start));
                let count = kvs.len();
                kvs.truncate(pages.page_keys);
                RangeResponse {
                    more: kvs.len() < count,
                    count: count as i64,
                    kvs,
                    header: None,
                }
            };
            let read = Vec::from_iter(stores.iter().map(page_of));
            most_keys = most_keys.max(pages.page_keys);
            items.extend(pages.advance(&read).into_iter().map(|found| found.item));
        }
        (items, most_keys)
    }

    #[test]
    fn a_missing_key_is_found_at_any_place_of_a_page() {
        let all = Vec::from_iter(0..60);
        for lost in 0..60 {
            let mut fewer = all.clone();
            fewer.remove(lost);
            let (items, _) = compare(&[all.clone(), fewer], 1);
            assert_eq!(items, [format!(r#"key "{lost:04}""#)]);
        }
    }

    #[test]
    fn pages_of_large_values_have_few_keys() {
        let stores = [Vec::from_iter(0..1500), Vec::from_iter(0..1500)];
        assert_eq!(compare(&stores, 1), (Vec::new(), MAX_PAGE_KEYS));
        assert_eq!(
            compare(&[Vec::from_iter(0..40)], 1_500_000).1,
            FIRST_PAGE_KEYS
        );
    }
}
