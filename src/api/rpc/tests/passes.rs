//! Tests of calls that are submitted to consensus in a batch, the way a connection submits them.

use std::pin::pin;
use std::task::{Context, Poll, Waker};

use super::*;
use crate::cluster::consensus::{ProposalBatch, ProposeError};
use crate::proto::etcdserverpb::PutRequest;

async fn propose_put(consensus: &Consensus) -> Result<i64, ProposeError> {
    let request = PutRequest {
        key: "a".into(),
        ..PutRequest::default()
    };
    let reply = consensus.propose(Origin::Member, request).await?;
    Ok(reply.header.unwrap().revision)
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_wait_for_the_end_of_their_pass() {
    let fixture = Fixture::alone();
    let put = || propose_put(&fixture.consensus);
    assert_eq!(put().await, Ok(2));
    let mut batch = ProposalBatch::new(fixture.consensus.clone());
    let mut both = pin!(async { tokio::join!(biased; put(), put()) });
    let cx = &mut Context::from_waker(Waker::noop());
    let poll = || assert!(both.as_mut().poll(cx).is_pending());
    assert!(batch.collect(Instant::now().into(), poll).is_some());
    assert_eq!(put().await, Ok(3));
    batch.flush();
    assert_eq!(both.await, (Ok(4), Ok(5)));
}

/// Covers GEN-12.
#[tokio::test(flavor = "multi_thread")]
async fn calls_time_out_by_the_clock_of_their_connection() {
    let fixture = Fixture::new(&[member(1, false), member(2, false)]);
    let consensus = &fixture.consensus;
    let mut batch = ProposalBatch::new(consensus.clone());
    let mut both = pin!(async { tokio::join!(propose_put(consensus), consensus.read_barrier()) });
    let (cx, mut polled) = (&mut Context::from_waker(Waker::noop()), Poll::Pending);
    let mut poll_at = |time| batch.collect(time, || polled = both.as_mut().poll(cx));
    let began = tokio::time::Instant::now();
    let timeout = began + Duration::from_secs(5) + 2 * ELECTION_TIMEOUT;
    assert_eq!(poll_at(began), Some(timeout));
    assert_eq!(poll_at(timeout - ELECTION_TIMEOUT), Some(timeout));
    assert_eq!(poll_at(timeout), None);
    let outcomes = polled.map(|(put, read)| (put.is_err(), read));
    assert_eq!(outcomes, Poll::Ready((true, Err(ProposeError::Timeout))));
}
