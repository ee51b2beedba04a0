//! The order of work on a keep-alive stream: renew on arrival, respond in order (LEA-17).
//!
//! etcd's Go client renews all its leases on one stream, and does not wait for the responses. If
//! each keep-alive waited for the one before it, a stream would get one renewal per round trip
//! between the members. So keep-alives that arrive together form a batch, and each batch starts at
//! once. A follower forwards a batch to the leader in one call.
//!
//! The Lease service and the simulator both call [`renew_in_order`].

use std::task::{Poll, ready};

use futures_util::stream::{self, Stream, StreamExt as _, TryStreamExt as _};

/// A larger batch saves little, and more of its responses would wait for a lease that is expiring.
const IDS_PER_BATCH: usize = 128;

/// Limit on a stream's batches that are running or wait for an earlier one. At the limit, further
/// requests stay unread, and then form full batches. These take under a megabyte.
pub(super) const MAX_BATCHES: usize = 256;

/// Calls `renew` for each batch of lease ids as soon as it has arrived, and returns the results in
/// the order of the batches. An error in `ids` comes after the results of the ids before it.
pub fn renew_in_order<T, E, Renewing: Future<Output = Result<T, E>>>(
    ids: impl Stream<Item = Result<i64, E>> + Unpin,
    renew: impl FnMut(Vec<i64>) -> Renewing,
) -> impl Stream<Item = Result<T, E>> {
    // `try_buffered` would let an error in `ids` overtake the running batches.
    let running = batches(ids).map_ok(renew);
    let running = running.map(|renewing| async { renewing?.await });
    running.buffered(MAX_BATCHES)
}

/// Groups the ids that have arrived together.
///
/// A `Pipe` asks the connection for a request only after it was polled in vain. So a batch ends
/// only when two polls in a row bring nothing.
fn batches<E>(
    ids: impl Stream<Item = Result<i64, E>> + Unpin,
) -> impl Stream<Item = Result<Vec<i64>, E>> {
    let mut ids = ids.fuse();
    let (mut batch, mut failure, mut has_missed) = (Vec::new(), None, false);
    stream::poll_fn(move |cx| {
        while batch.len() < IDS_PER_BATCH && failure.is_none() {
            let next = ids.poll_next_unpin(cx);
            if next.is_pending() && !batch.is_empty() {
                if has_missed {
                    break;
                }
                has_missed = true;
                cx.waker().wake_by_ref();
            }
            match ready!(next) {
                Some(Ok(id)) => batch.push(id),
                Some(Err(error)) => failure = Some(error),
                None => break,
            }
            has_missed = false;
        }
        Poll::Ready(match batch.is_empty() {
            true => failure.take().map(Err),
            false => Some(Ok(std::mem::take(&mut batch))),
        })
    })
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::sync::{mpsc, oneshot};
    use tokio_stream::wrappers::ReceiverStream;

    use super::*;

    #[tokio::test]
    async fn batches_start_on_arrival_and_end_in_order() {
        let (requests, ids) = mpsc::channel(8);
        let (starts, mut started) = mpsc::channel(8);
        let renew = |ids: Vec<i64>| {
            let (finish, finished) = oneshot::channel::<()>();
            starts.try_send(finish).unwrap();
            finished.map(|_| Ok(ids))
        };
        let mut results = Box::pin(renew_in_order(ReceiverStream::new(ids), renew));
        let mut arrive = |arriving: &[Result<i64, &'static str>]| {
            for id in arriving {
                requests.try_send(*id).unwrap();
            }
            for _ in 0..2 {
                assert_eq!(results.next().now_or_never(), None);
            }
            started.try_recv().expect("the batch has started")
        };
        let first = arrive(&[Ok(1), Ok(2)]);
        drop(arrive(&[Ok(3)]));
        drop(arrive(&[Ok(4), Err("broken")]));
        drop((first, requests));
        let expected = [Ok(vec![1, 2]), Ok(vec![3]), Ok(vec![4]), Err("broken")];
        assert_eq!(results.collect::<Vec<_>>().await, expected);
    }

    #[tokio::test]
    async fn a_burst_is_split_into_batches() {
        let ids = stream::iter(0..300).map(Ok::<i64, ()>);
        let sizes = renew_in_order(ids, |ids| async move { Ok(ids.len()) });
        assert_eq!(sizes.try_collect().await, Ok(vec![128, 128, 44]));
    }
}
