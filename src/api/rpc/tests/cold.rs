//! Writes that need a value which is only on disk.

use std::sync::atomic::Ordering::Relaxed;

use futures_util::FutureExt as _;

use super::*;
use crate::state::machine::prefetch::uncached_keys;

#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_waits_for_the_disk_delays_no_other_write() {
    let fixture = Fixture::alone();
    let reader = &fixture.services.api.kv.reader;
    let (mut kv, mut other_kv) = (fixture.kv(), fixture.kv());
    kv.put(put("cold", vec![7; 2000])).await.unwrap();
    reader.store.engine().flush().unwrap();
    let plain = crate::state::machine::txn::of(server::PutRequest {
        key: "cold".into(),
        ..Default::default()
    });
    assert_eq!(uncached_keys(&reader.store, &plain).len(), 0);
    reader.store.previous_wanted().fetch_add(1, Relaxed);
    assert_eq!(uncached_keys(&reader.store, &plain), ["cold"]);
    reader.store.previous_wanted().fetch_sub(1, Relaxed);

    let turns = &reader.disk_turns;
    let busy_disk = turns.acquire_many(turns.available_permits() as u32).await;
    let request = PutRequest {
        prev_kv: true,
        ..put("cold", "new")
    };
    let mut cold = Box::pin(kv.put(request));
    assert!(cold.as_mut().now_or_never().is_none());
    let other = other_kv.put(put("other", "")).await.unwrap().into_inner();
    drop(busy_disk);
    let cold = cold.await.unwrap().into_inner();
    assert_eq!(other.header.unwrap().revision, 3);
    assert_eq!(cold.header.unwrap().revision, 4);
    assert_eq!(cold.prev_kv.unwrap().value, vec![7; 2000]);
}
