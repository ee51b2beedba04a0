//! Numbered keys whose values follow from their numbers, so that any answer can be checked.
//!
//! The values are slices of one random buffer. They do not compress, and cost the client no memory.

use std::sync::LazyLock;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use rand::RngCore as _;
use stele::proto::client::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use stele::proto::client::mvccpb::KeyValue;

use crate::requests::{nest, put_op};
use crate::support::client::Client;
use crate::support::requests::{delete_request, get_request, put_request};
use crate::support::settings::random;

/// The number of places at which a value may begin. It is prime, so all of them are used.
const OFFSETS: usize = 1_000_003;

/// Neighbouring values begin this far apart, so that those in one block on disk do not overlap.
const STRIDE: usize = 4_099;

const DIGITS: usize = 7;

/// The limits of one transaction of [`Keys::write`].
const BATCH_BYTES: usize = 1_000_000;
const BATCH_KEYS: usize = 4_000;

static NOISE: LazyLock<Bytes> = LazyLock::new(|| {
    let mut noise = vec![0; 2 * OFFSETS];
    random(1).fill_bytes(&mut noise);
    noise.into()
});

/// The keys with the numbers from 0 to `count - 1`. They sort by their numbers.
#[derive(Clone, Copy, Debug)]
pub struct Keys {
    pub prefix: &'static str,
    pub count: usize,
    pub value_bytes: usize,
    /// The random bytes that follow the number in each key.
    pub padding_bytes: usize,
    pub lease: i64,
}

impl Keys {
    pub const fn new(prefix: &'static str, count: usize, value_bytes: usize) -> Keys {
        Keys {
            prefix,
            count,
            value_bytes,
            padding_bytes: 0,
            lease: 0,
        }
    }

    pub fn first(self, count: usize) -> Keys {
        assert!(count <= self.count, "{self:?} has no {count} keys");
        Keys { count, ..self }
    }

    /// The size of all values.
    pub const fn bytes(self) -> usize {
        self.count * self.value_bytes
    }

    pub fn key(self, number: usize) -> Bytes {
        let mut key = format!("{}{number:0DIGITS$}", self.prefix).into_bytes();
        if self.padding_bytes > 0 {
            key.extend_from_slice(&noise(number, self.padding_bytes));
        }
        key.into()
    }

    pub fn value(self, number: usize) -> Bytes {
        noise(number, self.value_bytes)
    }

    pub fn put_request(self, number: usize) -> PutRequest {
        put_request(&self.key(number), &self.value(number), self.lease)
    }

    pub fn list_request(self) -> RangeRequest {
        RangeRequest {
            range_end: self.key(self.count),
            ..get_request(self.key(0))
        }
    }

    pub fn count_request(self) -> RangeRequest {
        RangeRequest {
            count_only: true,
            ..self.list_request()
        }
    }

    pub fn delete_request(self) -> DeleteRangeRequest {
        delete_request(&self.key(0), &self.key(self.count))
    }

    /// How many keys [`Keys::write`] puts in one revision.
    pub fn batch_keys(self) -> usize {
        let record_bytes = self.prefix.len() + DIGITS + self.padding_bytes + self.value_bytes;
        (BATCH_BYTES / record_bytes).clamp(1, BATCH_KEYS)
    }

    /// Puts the keys in their order. Returns the last revision.
    pub async fn write(self, client: &Client) -> Result<i64> {
        let mut revision = 0;
        for first in (0..self.count).step_by(self.batch_keys()) {
            let numbers = first..self.count.min(first + self.batch_keys());
            let puts = numbers.map(|number| put_op(self.put_request(number)));
            let written = client.call(nest(puts.collect())).await;
            let written = written.with_context(|| format!("writing {}", self.prefix))?;
            revision = written.header.context("no header")?.revision;
        }
        Ok(revision)
    }

    /// Requires all keys in their order, with their values.
    pub fn check_all(self, records: &[KeyValue]) -> Result<()> {
        let found = records.len();
        ensure!(found == self.count, "{found} of {} records", self.count);
        for (number, record) in records.iter().enumerate() {
            self.check(number, record)?;
        }
        Ok(())
    }

    pub fn check(self, number: usize, record: &KeyValue) -> Result<()> {
        let has_key = record.key == self.key(number);
        ensure!(has_key, "record {number} has another key");
        let has_value = record.value == self.value(number);
        ensure!(has_value, "record {number} has another value");
        Ok(())
    }

    pub fn number_of(self, key: &[u8]) -> Result<usize> {
        let rest = key.strip_prefix(self.prefix.as_bytes());
        let digits = rest.and_then(|rest| rest.get(..DIGITS));
        let digits = digits.context("a key is outside the range")?;
        Ok(std::str::from_utf8(digits)?.parse()?)
    }

    /// Requires that none of the keys exists.
    pub async fn check_deleted(self, client: &Client) -> Result<()> {
        let left = client.call(self.count_request()).await?.count;
        ensure!(left == 0, "{left} keys were not deleted");
        Ok(())
    }
}

fn noise(number: usize, bytes: usize) -> Bytes {
    let offset = number * STRIDE % OFFSETS;
    NOISE.slice(offset..offset + bytes)
}
