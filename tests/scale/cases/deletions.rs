//! Deletions that return more than a member's memory, and transactions with many deletions.

use anyhow::{Result, ensure};
use stele::proto::client::etcdserverpb::{CompactionRequest, DeleteRangeRequest};

use crate::keys::Keys;
use crate::members::{LARGE, Members, SCRATCH, SMALL};
use crate::meter::{Cost, Meter, wait_until_idle};
use crate::requests::{Responses, check_took_effect, delete_op, nest};
use crate::support::requests::{delete_request, txn_request};

/// From this many changes on, a deletion is written in sweeps.
const SWEEP_KEYS: usize = 16_384;

/// Deletes `count` values of 1 MB.
pub async fn prev_kv(members: &Members, count: usize) -> Result<Cost> {
    let keys = Keys::new(SCRATCH, count, LARGE.value_bytes);
    let client = members.client();
    keys.write(&client).await?;
    let meter = Meter::start(members).await?;
    keys.check_all(&client.call(with_prev_kv(keys)).await?.prev_kvs)?;
    keys.check_deleted(&client).await?;
    meter.finish().await
}

/// Deletes `count` values of 1 MB.
pub async fn prev_kv_in_a_txn(members: &Members, count: usize) -> Result<Cost> {
    let keys = Keys::new(SCRATCH, count, LARGE.value_bytes);
    let client = members.client();
    keys.write(&client).await?;
    let request = txn_request([delete_op(with_prev_kv(keys))]);
    let meter = Meter::start(members).await?;
    let deletions = Responses::of(client.call(request).await?)?.deletions;
    ensure!(deletions.len() == 1, "{} responses", deletions.len());
    keys.check_all(&deletions[0].prev_kvs)?;
    keys.check_deleted(&client).await?;
    meter.finish().await
}

/// A member may stream the values. If it cannot, it must say that the keys are deleted.
pub async fn prev_kv_of_small_values(members: &Members, count: usize) -> Result<Cost> {
    let keys = Keys::new(SCRATCH, count, SMALL.value_bytes);
    let client = members.client();
    keys.write(&client).await?;
    let meter = Meter::start(members).await?;
    let answer = client.call(with_prev_kv(keys)).await;
    match answer.is_err() && members.is_over_budget(keys.bytes()) {
        true => check_took_effect(answer)?,
        false => keys.check_all(&answer?.prev_kvs)?,
    }
    keys.check_deleted(&client).await?;
    meter.finish().await
}

/// One transaction begins a sweep, and then deletes `ranges` ranges of one key each.
pub async fn small_ranges_after_a_large_one(members: &Members, ranges: usize) -> Result<Cost> {
    let swept = Keys::new("scratch/a/", SWEEP_KEYS, 16);
    let single = Keys::new("scratch/b/", ranges, 16);
    let client = members.client();
    swept.write(&client).await?;
    single.write(&client).await?;
    let delete_one = |number| delete_request(&single.key(number), &single.key(number + 1));
    let mut requests = vec![swept.delete_request()];
    requests.extend((0..ranges).map(delete_one));
    let mut expected = vec![SWEEP_KEYS];
    expected.resize(1 + ranges, 1);
    delete_in_one_txn(members, requests, &expected).await
}

/// One transaction deletes the same `count` keys `count` times.
pub async fn same_range_again_and_again(members: &Members, count: usize) -> Result<Cost> {
    delete_repeatedly(members, count, count).await
}

/// The same, with a range that is swept at both sizes.
pub async fn same_large_range_again_and_again(members: &Members, times: usize) -> Result<Cost> {
    delete_repeatedly(members, 10 * times, times).await
}

async fn delete_repeatedly(members: &Members, count: usize, times: usize) -> Result<Cost> {
    let keys = Keys::new(SCRATCH, count, 16);
    keys.write(&members.client()).await?;
    let mut expected = vec![count];
    expected.resize(times, 0);
    delete_in_one_txn(members, vec![keys.delete_request(); times], &expected).await
}

/// Deletes `count` keys of 30 KB, and then compacts them.
pub async fn long_keys(members: &Members, count: usize) -> Result<Cost> {
    let keys = Keys {
        padding_bytes: 30_000,
        ..Keys::new(SCRATCH, count, 16)
    };
    let client = members.client();
    keys.write(&client).await?;
    let meter = Meter::start(members).await?;
    match client.call(keys.delete_request()).await {
        Ok(response) => {
            let deleted = response.deleted;
            ensure!(deleted == count as i64, "{deleted} keys were deleted");
        }
        // Three members on a slow machine can need longer, and the deletion goes on.
        Err(status) if status.message() == "etcdserver: request timed out" => {}
        Err(status) => return Err(status.into()),
    }
    // The history index is merged in the background.
    wait_until_idle(members).await?;
    keys.check_deleted(&client).await?;
    let counted = client.call(keys.count_request()).await?;
    let revision = counted.header.unwrap_or_default().revision;
    let cost = meter.finish().await?;
    let compaction = CompactionRequest {
        revision,
        physical: true,
    };
    client.call(compaction).await?;
    Ok(cost)
}

/// `expected` is the number of keys that each request deletes.
async fn delete_in_one_txn(
    members: &Members,
    requests: Vec<DeleteRangeRequest>,
    expected: &[usize],
) -> Result<Cost> {
    let request = nest(requests.into_iter().map(delete_op).collect());
    let meter = Meter::start(members).await?;
    let deletions = Responses::of(members.client().call(request).await?)?.deletions;
    let deleted = deletions.iter().map(|deletion| deletion.deleted as usize);
    let are_expected = deleted.eq(expected.iter().copied());
    ensure!(are_expected, "the numbers of deleted keys are wrong");
    meter.finish().await
}

fn with_prev_kv(keys: Keys) -> DeleteRangeRequest {
    DeleteRangeRequest {
        prev_kv: true,
        ..keys.delete_request()
    }
}
