//! Reads in the order of the keys: lists, pages, streams, counts and compares. Each size counts keys.

use anyhow::{Context as _, Result, ensure};
use stele::proto::client::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use stele::proto::client::etcdserverpb::{Compare, RangeRequest, TxnRequest};

use crate::keys::Keys;
use crate::members::{LARGE, Members, SCRATCH, SMALL};
use crate::meter::{Cost, Meter};
use crate::requests::{check_too_large, put_marker, put_op};
use crate::support::client::Client;
use crate::support::requests::txn_request;

/// The size of kube-apiserver's pages.
const PAGE_KEYS: usize = 500;

/// One count is far too cheap to measure.
const COUNTS: usize = 100;

/// Large values are read while they are sent, so the list may exceed the cap.
pub async fn list_of_large_values(members: &Members, count: usize) -> Result<Cost> {
    let keys = LARGE.first(count);
    let meter = Meter::start(members).await?;
    keys.check_all(&members.client().call(keys.list_request()).await?.kvs)?;
    meter.finish().await
}

pub async fn list_of_small_values(members: &Members, count: usize) -> Result<Cost> {
    let keys = SMALL.first(count);
    let meter = Meter::start(members).await?;
    let answer = members.client().call(keys.list_request()).await;
    match members.is_over_budget(keys.bytes()) {
        true => check_too_large(answer)?,
        false => keys.check_all(&answer?.kvs)?,
    }
    meter.finish().await
}

pub async fn pages(members: &Members, count: usize) -> Result<Cost> {
    let meter = Meter::start(members).await?;
    read_pages(&members.client(), SMALL.first(count), 0).await?;
    meter.finish().await
}

/// Reads keys in pages, at a revision after which all of them were changed and then deleted.
pub async fn old_revision(members: &Members, count: usize) -> Result<Cost> {
    let keys = Keys::new(SCRATCH, count, 200);
    let client = members.client();
    let revision = keys.write(&client).await?;
    Keys::new(SCRATCH, count, 16).write(&client).await?;
    client.call(keys.delete_request()).await?;
    let meter = Meter::start(members).await?;
    read_pages(&client, keys, revision).await?;
    meter.finish().await
}

async fn read_pages(client: &Client, keys: Keys, revision: i64) -> Result<()> {
    let mut records = Vec::new();
    for first in (0..keys.count).step_by(PAGE_KEYS) {
        let request = RangeRequest {
            key: keys.key(first),
            limit: PAGE_KEYS as i64,
            revision,
            ..keys.list_request()
        };
        let page = client.call(request).await?;
        let left = keys.count - first;
        ensure!(page.count == left as i64, "a page counts {}", page.count);
        ensure!(page.more == (left > PAGE_KEYS), "`more` is wrong");
        records.extend(page.kvs);
    }
    keys.check_all(&records)
}

pub async fn stream_of_large_values(members: &Members, count: usize) -> Result<Cost> {
    stream(members, LARGE.first(count)).await
}

pub async fn stream_of_small_values(members: &Members, count: usize) -> Result<Cost> {
    stream(members, SMALL.first(count)).await
}

async fn stream(members: &Members, keys: Keys) -> Result<Cost> {
    let meter = Meter::start(members).await?;
    let mut kv = members.client().kv();
    let mut chunks = kv.range_stream(keys.list_request()).await?.into_inner();
    let mut records = Vec::new();
    while let Some(chunk) = chunks.message().await? {
        records.extend(chunk.range_response.context("an empty chunk")?.kvs);
    }
    keys.check_all(&records)?;
    meter.finish().await
}

pub async fn counts(members: &Members, count: usize) -> Result<Cost> {
    let client = members.client();
    let meter = Meter::start(members).await?;
    for _ in 0..COUNTS {
        let found = client.call(SMALL.first(count).count_request()).await?.count;
        ensure!(found == count as i64, "counted {found} keys");
    }
    meter.finish().await
}

pub async fn range_compares(members: &Members, count: usize) -> Result<Cost> {
    let compare = Compare {
        result: CompareResult::Greater.into(),
        target: CompareTarget::Version.into(),
        target_union: Some(TargetUnion::Version(0)),
        ..Compare::default()
    };
    compare_all(members, SMALL.first(count), compare).await
}

pub async fn compares_of_large_values(members: &Members, count: usize) -> Result<Cost> {
    let compare = Compare {
        result: CompareResult::Greater.into(),
        target: CompareTarget::Value.into(),
        target_union: Some(TargetUnion::Value("\0".into())),
        ..Compare::default()
    };
    compare_all(members, LARGE.first(count), compare).await
}

/// Sends a compare that holds for all keys, in a read and then in a write.
async fn compare_all(members: &Members, keys: Keys, compare: Compare) -> Result<Cost> {
    let compare = Compare {
        key: keys.key(0),
        range_end: keys.key(keys.count),
        ..compare
    };
    let meter = Meter::start(members).await?;
    for ops in [vec![], vec![put_op(put_marker())]] {
        let request = TxnRequest {
            compare: vec![compare.clone()],
            ..txn_request(ops)
        };
        let response = members.client().call(request).await?;
        ensure!(response.succeeded, "the compare failed");
    }
    meter.finish().await
}
