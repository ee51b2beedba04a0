//! Two Lock calls with one lease, in orders that a script cannot choose.

use std::pin::pin;

use bytes::Bytes;
use futures_util::FutureExt as _;

use super::*;
use crate::proto::v3lockpb::UnlockRequest;

static NAME: Bytes = Bytes::from_static(b"locks/db");
const HOLDER: i64 = 1;
const WAITER: i64 = 2;

/// Returns the holder's key too.
async fn held_lock() -> (Fixture, Bytes) {
    let fixture = Fixture::alone();
    fixture.grant(HOLDER, 600).await;
    fixture.grant(WAITER, 600).await;
    let key = lock(fixture.services.clone(), HOLDER).await.unwrap();
    (fixture, key.into())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_that_has_won_keeps_its_key_when_a_later_call_is_cancelled() {
    let (fixture, key) = held_lock().await;
    let contenders = &fixture.services.api.contenders;
    let caller = Caller::default();
    let mut earlier = contenders
        .enter(&caller, &NAME, WAITER, None)
        .await
        .unwrap();
    let later = contenders
        .enter(&caller, &NAME, WAITER, None)
        .await
        .unwrap();

    let unlock = Call {
        caller: caller.clone(),
        message: UnlockRequest { key },
    };
    contenders.unlock(unlock).await.unwrap();
    let turn = contenders.turn(&caller, &NAME, &mut earlier, status::SESSION_EXPIRED);
    turn.await.unwrap();

    let before_removal = fixture.consensus.status().applied_index;
    drop(later);
    while fixture.consensus.status().applied_index == before_removal {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let (oldest, _) = contenders.first(&caller, &NAME).await.unwrap();
    assert_eq!(oldest.expect("the lock is held").key, earlier.key);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_creates_its_key_again_if_a_removal_comes_between_its_two_writes() {
    let (fixture, _) = held_lock().await;
    let contenders = &fixture.services.api.contenders;
    let caller = Caller::default();
    let earlier = contenders
        .enter(&caller, &NAME, WAITER, None)
        .await
        .unwrap();
    let before = fixture.consensus.status().applied_index;

    // The later call finds the key, but gets that answer only when a removal is queued.
    let stall = fixture.commits.lock().await;
    let remove = async {
        while fixture.consensus.status().committed_index <= before {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let deletion = server::DeleteRangeRequest {
            key: earlier.key.clone(),
            ..Default::default()
        };
        let mut removal = pin!(fixture.consensus.propose(Origin::Member, deletion));
        assert!(removal.as_mut().now_or_never().is_none());
        drop(stall);
        removal.await.unwrap();
    };
    let (later, ()) = tokio::join!(contenders.enter(&caller, &NAME, WAITER, None), remove);

    let _waiting = later.unwrap();
    assert_eq!(contenders.kv.reader.store.keys_total(), 2);
}
