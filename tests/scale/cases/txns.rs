//! Small transactions that read or write more than a member's memory, and large invalid ones.

use anyhow::{Context as _, Result, ensure};
use stele::proto::client::etcdserverpb::{
    AuthEnableRequest, PutRequest, RequestOp, TxnRequest, TxnResponse,
};
use tonic::Code;

use crate::keys::Keys;
use crate::members::{LARGE, Members, READER, SCRATCH, SMALL};
use crate::meter::{Cost, Meter};
use crate::requests::{
    MARKER, Responses, check_too_large, check_took_effect, nest, put_marker, put_op, range_op,
    refusal, txn_op,
};
use crate::support::client::Client;
use crate::support::requests::{get_request, txn_request};

/// The keys in each of many lists. A hundred lists exceed the cap.
const LARGE_PER_LIST: usize = 3;
const SMALL_PER_LIST: usize = 3_000;

pub async fn put_and_lists_of_large_values(members: &Members, lists: usize) -> Result<Cost> {
    put_and_lists(members, LARGE.first(LARGE_PER_LIST), lists).await
}

pub async fn put_and_one_large_list(members: &Members, count: usize) -> Result<Cost> {
    put_and_lists(members, LARGE.first(count), 1).await
}

async fn put_and_lists(members: &Members, keys: Keys, lists: usize) -> Result<Cost> {
    let meter = Meter::start(members).await?;
    let response = members.client().call(put_and_list(keys, lists)).await?;
    check_lists(response, keys, lists)?;
    check_marker(members).await?;
    meter.finish().await
}

/// Small values count towards the budget for one response.
pub async fn put_and_lists_of_small_values(members: &Members, lists: usize) -> Result<Cost> {
    let keys = SMALL.first(SMALL_PER_LIST);
    let meter = Meter::start(members).await?;
    let answer = members.client().call(put_and_list(keys, lists)).await;
    match members.is_over_budget(lists * keys.bytes()) {
        true => check_took_effect(answer)?,
        false => check_lists(answer?, keys, lists)?,
    }
    check_marker(members).await?;
    meter.finish().await
}

pub async fn lists_by_a_reader(members: &Members, lists: usize) -> Result<Cost> {
    read_as_reader(members, lists, txn_request).await
}

/// In etcd, a nested transaction goes through the log even if it only reads (TXN-30).
pub async fn nested_lists_by_a_reader(members: &Members, lists: usize) -> Result<Cost> {
    read_as_reader(members, lists, nest_once).await
}

async fn read_as_reader(
    members: &Members,
    lists: usize,
    build: fn(Vec<RequestOp>) -> TxnRequest,
) -> Result<Cost> {
    let keys = SMALL.first(SMALL_PER_LIST);
    let reader = log_in_as_reader(members).await?;
    let meter = Meter::start(members).await?;
    let answer = reader.call(build(list_ops(keys, lists))).await;
    match members.is_over_budget(lists * keys.bytes()) {
        true => check_too_large(answer)?,
        false => check_lists(answer?, keys, lists)?,
    }
    meter.finish().await
}

/// A member may stream the large values, or refuse them if they exceed its budget.
pub async fn nested_large_list_by_a_reader(members: &Members, count: usize) -> Result<Cost> {
    let keys = LARGE.first(count);
    let reader = log_in_as_reader(members).await?;
    let meter = Meter::start(members).await?;
    let answer = reader.call(nest_once(list_ops(keys, 1))).await;
    match answer.is_err() && members.is_over_budget(keys.bytes()) {
        true => check_too_large(answer)?,
        false => check_lists(answer?, keys, 1)?,
    }
    meter.finish().await
}

/// Replaces `count` values of 1 MB with empty ones.
pub async fn puts_with_prev_kv(members: &Members, count: usize) -> Result<Cost> {
    let keys = Keys::new(SCRATCH, count, LARGE.value_bytes);
    let client = members.client();
    keys.write(&client).await?;
    let put = |number| PutRequest {
        key: keys.key(number),
        prev_kv: true,
        ..PutRequest::default()
    };
    let request = nest((0..count).map(put).map(put_op).collect());
    let meter = Meter::start(members).await?;
    let puts = Responses::of(client.call(request).await?)?.puts;
    let previous: Vec<_> = puts.into_iter().filter_map(|put| put.prev_kv).collect();
    keys.check_all(&previous)?;
    meter.finish().await
}

/// Gives `count` values of 1 MB a new revision. The request does not contain them.
pub async fn puts_with_ignore_value(members: &Members, count: usize) -> Result<Cost> {
    put_again(members, LARGE.first(count)).await
}

/// These values are too small to be stored apart from their keys.
pub async fn small_puts_with_ignore_value(members: &Members, count: usize) -> Result<Cost> {
    // Both sizes store the same number of keys, or only the usual one would fit in the caches.
    const STORED_KEYS: usize = 50_000;
    let stored = Keys::new(SCRATCH, STORED_KEYS.max(count), 1_000);
    stored.write(&members.client()).await?;
    let keys = stored.first(count);
    put_again(members, keys).await
}

async fn put_again(members: &Members, keys: Keys) -> Result<Cost> {
    let count = keys.count;
    let client = members.client();
    let put = |number| PutRequest {
        key: keys.key(number),
        ignore_value: true,
        ..PutRequest::default()
    };
    let request = nest((0..count).map(put).map(put_op).collect());
    let meter = Meter::start(members).await?;
    let header = client.call(request).await?.header.context("no header")?;
    let records = client.call(keys.list_request()).await?.kvs;
    keys.check_all(&records)?;
    let are_new = records.iter().all(|kv| kv.mod_revision == header.revision);
    ensure!(are_new, "a key has kept its revision");
    meter.finish().await
}

pub async fn many_puts(members: &Members, count: usize) -> Result<Cost> {
    let keys = Keys::new(SCRATCH, count, 16);
    let client = members.client();
    let puts = (0..count).map(|number| put_op(keys.put_request(number)));
    let request = nest(puts.collect());
    let meter = Meter::start(members).await?;
    client.call(request).await?;
    keys.check_all(&client.call(keys.list_request()).await?.kvs)?;
    meter.finish().await
}

/// An empty operation takes two bytes on the wire, and a hundred times that once it is decoded.
pub async fn invalid_operations(members: &Members, count: usize) -> Result<Cost> {
    let request = txn_request(vec![RequestOp::default(); count]);
    let meter = Meter::start(members).await?;
    let status = refusal(members.client().call(request).await)?;
    let is_expected = status.message() == "etcdserver: too many operations in txn request";
    ensure!(is_expected, "another refusal: {status}");
    meter.finish().await
}

fn list_ops(keys: Keys, lists: usize) -> Vec<RequestOp> {
    vec![range_op(keys.list_request()); lists]
}

fn put_and_list(keys: Keys, lists: usize) -> TxnRequest {
    let mut ops = vec![put_op(put_marker())];
    ops.extend(list_ops(keys, lists));
    txn_request(ops)
}

fn nest_once(ops: Vec<RequestOp>) -> TxnRequest {
    txn_request([txn_op(txn_request(ops))])
}

fn check_lists(response: TxnResponse, keys: Keys, lists: usize) -> Result<()> {
    let ranges = Responses::of(response)?.ranges;
    ensure!(ranges.len() == lists, "{} of {lists} lists", ranges.len());
    ranges.iter().try_for_each(|list| keys.check_all(&list.kvs))
}

async fn check_marker(members: &Members) -> Result<()> {
    for server in members.servers() {
        let found = server.client().insist(get_request(MARKER)).await?;
        ensure!(found.count == 1, "the transaction's put is missing");
    }
    Ok(())
}

async fn log_in_as_reader(members: &Members) -> Result<Client> {
    members.client().call(AuthEnableRequest {}).await?;
    let reader = members.client().log_in(READER).await?;
    let status = refusal(reader.call(put_marker()).await)?;
    let is_denied = status.code() == Code::PermissionDenied;
    ensure!(is_denied, "the reader's put: {status}");
    Ok(reader)
}
