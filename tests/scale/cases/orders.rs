//! Reads with an order or a filter. With a limit they need memory only for the records that they
//! return, however large the range is. Each size counts the keys of the range.

use std::ops::Range;

use anyhow::{Context as _, Result, ensure};
use stele::proto::client::etcdserverpb::range_request::{SortOrder, SortTarget};
use stele::proto::client::etcdserverpb::{RangeRequest, RangeResponse};
use tonic::transport::Endpoint;

use crate::keys::Keys;
use crate::members::{LARGE, Members, SCRATCH, SMALL};
use crate::meter::{Cost, Meter};
use crate::requests::{Responses, check_too_large, range_op};
use crate::support::client::Client;
use crate::support::requests::txn_request;

/// A read with a limit of 1.
struct Query {
    name: String,
    request: RangeRequest,
    /// The numbers of the keys that it may return. The order of ties is not specified.
    allowed: Range<usize>,
}

pub async fn limit_1(members: &Members, count: usize) -> Result<Cost> {
    read_each(members, SMALL.first(count)).await
}

pub async fn limit_1_of_large_values(members: &Members, count: usize) -> Result<Cost> {
    read_each(members, LARGE.first(count)).await
}

pub async fn limit_1_in_a_txn(members: &Members, count: usize) -> Result<Cost> {
    let keys = LARGE.first(count);
    let client = members.client();
    let meter = Meter::start(members).await?;
    for query in queries(keys) {
        let request = txn_request([range_op(query.request.clone())]);
        let response = client.call(request).await.context(query.name.clone())?;
        let range = Responses::of(response)?.ranges.pop();
        query.check(keys, &range.context("no range")?)?;
    }
    meter.finish().await
}

/// The slow reader holds a part of the budget for responses. It must get its page in the end.
pub async fn limit_1_beside_a_slow_reader(members: &Members, count: usize) -> Result<Cost> {
    let page = SMALL.first(9_000);
    let endpoint = Endpoint::from_shared(members.servers()[0].url())?;
    let channel = endpoint.initial_stream_window_size(64 << 10).connect_lazy();
    let mut unread = Client::on(channel).stream(page.list_request()).await?;
    let cost = read_each(members, LARGE.first(count)).await?;
    let response = unread.message().await.context("the slow reader")?;
    page.check_all(&response.context("the slow reader got no page")?.kvs)?;
    Ok(cost)
}

async fn read_each(members: &Members, keys: Keys) -> Result<Cost> {
    let client = members.client();
    let queries = queries(keys);
    let meter = Meter::start(members).await?;
    for query in queries {
        let answer = client.call(query.request.clone()).await;
        query.check(keys, &answer.context(query.name.clone())?)?;
    }
    meter.finish().await
}

/// One read for each order and target, and for each filter.
fn queries(keys: Keys) -> Vec<Query> {
    let count = keys.count;
    let numbers = 0..count;
    let lowest = numbers.clone().min_by_key(|number| keys.value(*number));
    let lowest = lowest.expect("there are keys");
    let highest = numbers.clone().max_by_key(|number| keys.value(*number));
    let highest = highest.expect("there are keys");
    let oldest = 0..keys.batch_keys();
    let newest = (count - 1) / keys.batch_keys() * keys.batch_keys()..count;
    let orders = [
        (SortTarget::Key, 0..1, count - 1..count),
        (SortTarget::Create, oldest.clone(), newest.clone()),
        (SortTarget::Mod, oldest, newest),
        (SortTarget::Version, numbers.clone(), numbers),
        (SortTarget::Value, lowest..lowest + 1, highest..highest + 1),
    ];
    let first = RangeRequest {
        limit: 1,
        ..keys.list_request()
    };
    let mut queries = Vec::new();
    for (target, ascending, descending) in orders {
        for (order, allowed) in [
            (SortOrder::Ascend, ascending),
            (SortOrder::Descend, descending),
        ] {
            queries.push(Query {
                name: format!("{order:?} by {target:?}"),
                request: sorted(first.clone(), order, target),
                allowed,
            });
        }
    }

    // Each filter lets all keys pass.
    let mut add_filter = |name: &str, set: fn(&mut RangeRequest)| {
        let mut request = first.clone();
        set(&mut request);
        queries.push(Query {
            name: name.to_owned(),
            request,
            allowed: 0..1,
        });
    };
    add_filter("min_mod", |range| range.min_mod_revision = 1);
    add_filter("max_mod", |range| range.max_mod_revision = i64::MAX);
    add_filter("min_create", |range| range.min_create_revision = 1);
    add_filter("max_create", |range| range.max_create_revision = i64::MAX);
    queries
}

impl Query {
    fn check(&self, keys: Keys, response: &RangeResponse) -> Result<()> {
        let name = &self.name;
        let found = response.kvs.len();
        ensure!(found == 1, "{name}: {found} records");
        let counts_all = response.more && response.count == keys.count as i64;
        ensure!(counts_all, "{name}: `more` or `count` is wrong");
        let number = keys.number_of(&response.kvs[0].key)?;
        ensure!(self.allowed.contains(&number), "{name}: got key {number}");
        keys.check(number, &response.kvs[0])
    }
}

pub async fn large_values_by_value(members: &Members, count: usize) -> Result<Cost> {
    sort_by_value(members, LARGE.first(count)).await
}

pub async fn small_values_by_value(members: &Members, count: usize) -> Result<Cost> {
    sort_by_value(members, SMALL.first(count)).await
}

/// Without a limit, all values must be in memory at once.
async fn sort_by_value(members: &Members, keys: Keys) -> Result<Cost> {
    let request = sorted(keys.list_request(), SortOrder::Ascend, SortTarget::Value);
    let meter = Meter::start(members).await?;
    let answer = members.client().call(request).await;
    if members.is_over_budget(keys.bytes()) {
        check_too_large(answer)?;
    } else {
        let mut records = answer?.kvs;
        let is_sorted = records.is_sorted_by_key(|record| &record.value);
        ensure!(is_sorted, "the values are not sorted");
        records.sort_by(|left, right| left.key.cmp(&right.key));
        keys.check_all(&records)?;
    }
    meter.finish().await
}

/// Among a million keys, a descending page costs at most three times an ascending one.
pub async fn descending_page(members: &Members) -> Result<String> {
    const PAGE_KEYS: usize = 20;
    // Enough for a CPU time of many clock ticks.
    const PAGES: u32 = 3_000;
    let keys = Keys::new(SCRATCH, 1_000_000, 16);
    let client = members.client();
    keys.write(&client).await?;
    let ascending = RangeRequest {
        limit: PAGE_KEYS as i64,
        ..keys.list_request()
    };
    let descending = sorted(ascending.clone(), SortOrder::Descend, SortTarget::Key);

    let meter = Meter::start(members).await?;
    for _ in 0..PAGES {
        let page = client.call(ascending.clone()).await?;
        keys.first(PAGE_KEYS).check_all(&page.kvs)?;
    }
    let ascending_cpu = meter.finish().await?.cpu;

    let meter = Meter::start(members).await?;
    for done in 1..=PAGES {
        let page = client.call(descending.clone()).await?;
        ensure!(page.kvs.len() == PAGE_KEYS, "{} records", page.kvs.len());
        for (place, record) in page.kvs.iter().enumerate() {
            keys.check(keys.count - 1 - place, record)?;
        }
        // Checked after each page, because a server that sorts the range would take an hour.
        let cpu = meter.cpu()?;
        ensure!(
            cpu <= 3 * ascending_cpu,
            "{done} descending pages cost {cpu:?}, and {PAGES} ascending ones {ascending_cpu:?}"
        );
    }
    let descending_cpu = meter.finish().await?.cpu;

    // On a slow machine, one deletion of all keys can exceed the request timeout.
    for count in (50_000..=keys.count).step_by(50_000) {
        client.call(keys.first(count).delete_request()).await?;
    }
    Ok(format!(
        "{} µs ascending, {} µs descending",
        (ascending_cpu / PAGES).as_micros(),
        (descending_cpu / PAGES).as_micros()
    ))
}

fn sorted(request: RangeRequest, order: SortOrder, target: SortTarget) -> RangeRequest {
    RangeRequest {
        sort_order: order.into(),
        sort_target: target.into(),
        ..request
    }
}
