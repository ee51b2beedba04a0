//! Writes that need a value which is only on disk.

use futures_util::FutureExt as _;

use super::*;

/// A put of the key `cold` whose old value is only on disk, while the disk is busy. Returns its
/// response, and the revision of a put that was sent later.
async fn put_beside_another(request: PutRequest) -> (PutResponse, i64) {
    let fixture = Fixture::alone();
    let reader = &fixture.services.api.kv.reader;
    let (mut kv, mut other_kv) = (fixture.kv(), fixture.kv());
    kv.put(put("cold", vec![7; 2000])).await.unwrap();
    reader.store.engine().flush().unwrap();

    let permits = &reader.disk_permits;
    let busy_disk = permits
        .acquire_many(permits.available_permits() as u32)
        .await;
    let mut cold = Box::pin(kv.put(request));
    assert!(cold.as_mut().now_or_never().is_none());
    let other = other_kv.put(put("other", "")).await.unwrap().into_inner();
    assert!(cold.as_mut().now_or_never().is_none());
    drop(busy_disk);
    let cold = cold.await.unwrap().into_inner();
    (cold, other.header.unwrap().revision)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_that_a_write_keeps_is_read_before_the_write() {
    let request = PutRequest {
        ignore_value: true,
        ..put("cold", "")
    };
    let (cold, other_revision) = put_beside_another(request).await;
    assert_eq!((other_revision, cold.header.unwrap().revision), (3, 4));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_for_the_reply_is_read_after_the_write() {
    let request = PutRequest {
        prev_kv: true,
        ..put("cold", "new")
    };
    let (cold, other_revision) = put_beside_another(request).await;
    assert_eq!((cold.header.unwrap().revision, other_revision), (3, 4));
    assert_eq!(cold.prev_kv.unwrap().value, vec![7; 2000]);
}
