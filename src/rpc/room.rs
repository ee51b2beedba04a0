//! Memory for answers that are large.
//!
//! Whoever is to get such an answer waits for a turn to read it, and then for as much room
//! as it will probably take. Its share of the room goes with it to the connection, which
//! gives it back with the last byte, or when the client stops reading. So however many
//! clients list everything, the member holds little more than the room. A task that holds
//! room never waits for more, so there is no deadlock.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use tokio::runtime::Handle;
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};
use tokio_stream::Stream;
use tonic::{Response, Status};

use super::blocking::run_blocking_on;
use super::pieces::{Listing, Pieces};
use super::status;
use crate::http::Share;
use crate::proto::codec::MAX_MESSAGE_BYTES;

/// Smaller answers need no room. Two thousand clients that take nothing of theirs hold
/// 128 MB.
const FREE_BYTES: usize = 64 << 10;

/// What most reads need at most. A quarter of the room is for such answers alone, so
/// that they need not wait for those that list everything.
const SHORT_BYTES: usize = 1 << 20;
const SHORT_SHARE: usize = 4;

/// Larger answers are sent uncompressed. gzip takes about 2 ms for this much, on a
/// thread that serves calls.
const MAX_COMPRESSED_BYTES: usize = 64 << 10;

/// The gateway holds an answer twice for a moment, as a message and as text. The room
/// for the second copy is released when the first byte is sent.
const COPIES: usize = 2;

/// The room is counted in these.
const UNIT_BYTES: usize = 1 << 10;

pub(super) struct Room {
    short: Pool,
    long: Pool,
    /// Where long answers are read, as blocking work.
    long_reads: Handle,
    /// How long anybody waits for room, and for a turn.
    patience: Duration,
}

struct Pool {
    turns: Semaphore,
    units: Arc<Semaphore>,
    size: u32,
}

/// What takes room.
pub(super) trait Measured {
    /// How much, once it is encoded.
    fn bytes(&self) -> usize;
}

impl<M: Message> Measured for M {
    fn bytes(&self) -> usize {
        self.encoded_len()
    }
}

/// Room that nothing is held in yet.
pub(super) struct Reserved(OwnedSemaphorePermit);

impl Pool {
    fn new(bytes: usize) -> Pool {
        let size = u32::try_from(bytes / UNIT_BYTES).unwrap_or(u32::MAX).max(1);
        Pool {
            turns: Semaphore::new(max_readers()),
            units: Arc::new(Semaphore::new(size as usize)),
            size,
        }
    }

    /// What is larger than everything gets everything: nobody could read it otherwise.
    fn units_for(&self, bytes: usize) -> u32 {
        let units = bytes.saturating_mul(COPIES).div_ceil(UNIT_BYTES);
        u32::try_from(units).unwrap_or(u32::MAX).min(self.size)
    }
}

impl Room {
    pub(super) fn new(bytes: usize, patience: Duration, long_reads: Handle) -> Room {
        Room {
            short: Pool::new(bytes / SHORT_SHARE),
            long: Pool::new(bytes - bytes / SHORT_SHARE),
            long_reads,
            patience,
        }
    }

    /// Room for an answer that is being read, if there is some now.
    pub(super) fn try_reserve(&self, bytes: usize) -> Option<Reserved> {
        let pool = self.pool(bytes);
        let units = Arc::clone(&pool.units).try_acquire_many_owned(pool.units_for(bytes));
        units.ok().map(Reserved)
    }

    /// Gives an answer its room, if there is some now, or was `reserved`.
    ///
    /// # Errors
    /// The size of the answer, which is gone then. To be read again by [`Room::hold`].
    pub(super) fn try_hold<M: Measured>(
        &self,
        message: M,
        reserved: Option<Reserved>,
    ) -> Result<Held<M>, usize> {
        let bytes = message.bytes();
        if bytes < FREE_BYTES {
            return Ok(Held::free(message));
        }
        let fitting = reserved.and_then(|reserved| self.fit(reserved, bytes));
        match fitting.or_else(|| self.try_reserve(bytes)) {
            Some(Reserved(units)) => Ok(Held::new(message, units)),
            None => Err(bytes),
        }
    }

    /// Has an answer of about `expected_bytes` read when there is room for it.
    ///
    /// # Errors
    /// `TOO_MANY_REQUESTS` if that takes too long.
    pub(super) async fn hold<M: Measured>(
        &self,
        expected_bytes: usize,
        reading: impl Future<Output = Result<M, Status>>,
    ) -> Result<Held<M>, Status> {
        let turns = &self.pool(expected_bytes).turns;
        let _turn = self.in_time(turns.acquire()).await?;
        let reserved = self.take(expected_bytes).await?;
        let message = reading.await?;
        let bytes = message.bytes();
        let Reserved(units) = match self.fit(reserved, bytes) {
            Some(fitting) => fitting,
            None => self.take(bytes).await?,
        };
        Ok(Held::new(message, units))
    }

    /// Reads a long answer, or a part of one, on threads that give way to all others.
    /// There are few of them, so `read` must not wait for anything but the disk.
    pub(super) async fn read_long<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Status> {
        run_blocking_on(&self.long_reads, read).await
    }

    /// For an answer whose size is unknown until it is read. If there is no room, the
    /// answer is dropped and read again later: a caller that waits holds no memory.
    pub(super) async fn hold_or_repeat<M: Measured, Reading>(
        &self,
        read: impl Fn() -> Reading,
    ) -> Result<Held<M>, Status>
    where
        Reading: Future<Output = Result<M, Status>>,
    {
        let bytes = match self.try_hold(read().await?, None) {
            Ok(held) => return Ok(held),
            Err(bytes) => bytes,
        };
        Box::pin(self.hold(bytes, read())).await
    }

    /// For the answer to a write, which can be neither refused nor repeated. If it
    /// does not fit, it takes the room that is left.
    pub(super) fn hold_anyway<M: Measured>(&self, message: M) -> Held<M> {
        let bytes = message.bytes();
        if bytes < FREE_BYTES {
            return Held::free(message);
        }
        let pool = self.pool(bytes);
        let mut wanted = pool.units_for(bytes);
        loop {
            match Arc::clone(&pool.units).try_acquire_many_owned(wanted) {
                Ok(units) => return Held::new(message, units),
                // Asking for no units always succeeds.
                Err(_) => wanted = (wanted - 1).min(pool.units.available_permits() as u32),
            }
        }
    }

    async fn take(&self, bytes: usize) -> Result<Reserved, Status> {
        let pool = self.pool(bytes);
        let units = Arc::clone(&pool.units).acquire_many_owned(pool.units_for(bytes));
        self.in_time(units).await.map(Reserved)
    }

    /// Gives back what an answer of `bytes` does not need. If it needs more than there is,
    /// all is given back: two answers that both wait to have more would wait for each other.
    fn fit(&self, Reserved(mut units): Reserved, bytes: usize) -> Option<Reserved> {
        let needed = self.pool(bytes).units_for(bytes) as usize;
        let spare = units.num_permits().checked_sub(needed)?;
        drop(units.split(spare));
        Some(Reserved(units))
    }

    fn pool(&self, bytes: usize) -> &Pool {
        if bytes <= SHORT_BYTES {
            &self.short
        } else {
            &self.long
        }
    }

    async fn in_time<T>(
        &self,
        waiting: impl Future<Output = Result<T, AcquireError>>,
    ) -> Result<T, Status> {
        let waited = tokio::time::timeout(self.patience, waiting).await;
        // Nobody closes a semaphore here.
        let gained = waited.ok().and_then(Result::ok);
        gained.ok_or_else(|| status::TOO_MANY_REQUESTS.into())
    }
}

/// Answers of a kind are read by half of the processors at most. Those of the short kind
/// take none of them for long.
pub fn max_readers() -> usize {
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    (processors / 2).max(1)
}

/// An answer with its share of the room, if it needs one.
#[derive(Debug)]
pub(super) struct Held<M> {
    pub(super) message: M,
    share: Option<Share>,
}

impl<M> Held<M> {
    fn new(message: M, mut units: OwnedSemaphorePermit) -> Held<M> {
        let source = units.split(units.num_permits() / COPIES);
        Held {
            message,
            share: Some(Share::new(source, units)),
        }
    }

    /// One that needs none.
    pub(super) fn free(message: M) -> Held<M> {
        Held {
            message,
            share: None,
        }
    }

    pub(super) fn map<N>(self, change: impl FnOnce(M) -> N) -> Held<N> {
        Held {
            message: change(self.message),
            share: self.share,
        }
    }

    /// With `pieces`, if there are some, in place of the message.
    pub(super) fn respond(self, pieces: Option<Pieces>) -> Response<M> {
        let mut response = Response::new(self.message);
        if let Some(pieces) = pieces {
            pieces.attach(response.extensions_mut());
        }
        if let Some(share) = self.share {
            response.extensions_mut().insert(share);
        }
        response
    }
}

/// What a method with one answer may return.
pub(super) trait Answer {
    type Message: Message + Send + 'static;

    fn into_response(self) -> Response<Self::Message>;
}

impl<M: Message + Send + 'static> Answer for M {
    type Message = M;

    fn into_response(self) -> Response<M> {
        let mut response = Response::new(self);
        if response.get_ref().encoded_len() > MAX_COMPRESSED_BYTES {
            response.disable_compression();
        }
        response
    }
}

impl<M: Listing + Send + 'static> Answer for Held<M> {
    type Message = M;

    fn into_response(mut self) -> Response<M> {
        let is_large = (FREE_BYTES..=MAX_MESSAGE_BYTES).contains(&self.message.encoded_len());
        let pieces = is_large.then(|| Pieces::of(&mut self.message));
        self.respond(pieces)
    }
}

/// What a method with many answers may return.
pub(super) trait StreamAnswer {
    type Stream;

    fn into_response(self) -> Response<Self::Stream>;
}

impl<S: Stream> StreamAnswer for S {
    type Stream = S;

    fn into_response(self) -> Response<S> {
        Response::new(self)
    }
}

impl<S: Stream> StreamAnswer for Held<S> {
    type Stream = S;

    fn into_response(self) -> Response<S> {
        self.respond(None)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::proto::etcdserverpb::RangeResponse;

    const MIB: usize = 1 << 20;

    /// 12 MiB for long answers, 4 for short ones, and nobody waits.
    fn room() -> Room {
        Room::new(16 * MIB, Duration::ZERO, Handle::current())
    }

    fn answer(bytes: usize) -> RangeResponse {
        RangeResponse {
            kvs: vec![Bytes::from(vec![0; bytes])],
            ..RangeResponse::default()
        }
    }

    /// Reads an answer of `bytes`, which was expected to have so many.
    async fn read(room: &Room, bytes: usize) -> Result<Held<RangeResponse>, Status> {
        read_other(room, bytes, bytes).await
    }

    async fn read_other(
        room: &Room,
        expected_bytes: usize,
        bytes: usize,
    ) -> Result<Held<RangeResponse>, Status> {
        let reading = async { Ok(answer(bytes)) };
        room.hold(expected_bytes, reading).await
    }

    #[tokio::test]
    async fn answers_are_held_up_to_the_room_and_then_refused() {
        let room = room();
        let held = read(&room, 4 * MIB).await.unwrap();
        let refusal = read(&room, 4 * MIB).await.unwrap_err();
        assert_eq!(refusal.message(), status::TOO_MANY_REQUESTS.text);
        // Short ones have a part of their own.
        read(&room, MIB / 2).await.unwrap();
        drop(held);
        read(&room, 4 * MIB).await.unwrap();
    }

    #[tokio::test]
    async fn an_answer_larger_than_the_room_is_held_when_it_is_alone() {
        let room = room();
        let held = read(&room, 20 * MIB).await.unwrap();
        assert!(read(&room, 2 * MIB).await.is_err());
        drop(held);
        let other = read(&room, 2 * MIB).await.unwrap();
        assert!(read(&room, 20 * MIB).await.is_err());
        drop(other);
    }

    #[tokio::test]
    async fn an_answer_takes_what_it_has_and_not_what_was_expected() {
        let room = room();
        for expected_bytes in [0, 2 * MIB, 20 * MIB] {
            let held = read_other(&room, expected_bytes, 4 * MIB).await.unwrap();
            // 4 MiB are left: room for two, not for more.
            assert!(read(&room, 2 * MIB + MIB / 2).await.is_err());
            let other = read(&room, 2 * MIB - MIB / 4).await.unwrap();
            drop((held, other));
            assert_eq!(room.long.units.available_permits(), room.long.size as usize);
        }
        // Without room for what is more, there is no answer.
        let held = read(&room, 4 * MIB).await.unwrap();
        assert!(read_other(&room, 0, 4 * MIB).await.is_err());
        drop(held);
        read_other(&room, 0, 4 * MIB).await.unwrap();
    }

    /// Each is larger than expected, and the first of them has the last turn.
    #[tokio::test]
    async fn who_needs_more_room_is_not_waited_for() {
        let mut room = Room::new(16 * MIB, Duration::from_secs(60), Handle::current());
        room.long.turns = Semaphore::new(1);
        let waits = async || {
            let reading = async {
                // The others come meanwhile.
                tokio::task::yield_now().await;
                Ok(answer(4 * MIB))
            };
            room.hold(2 * MIB, reading).await.map(drop)
        };
        let all = async { tokio::join!(waits(), waits(), waits(), waits()) };
        let (first, ..) = tokio::time::timeout(Duration::from_secs(30), all)
            .await
            .expect("nobody waits for somebody who waits");
        first.unwrap();
    }

    #[tokio::test]
    async fn what_was_read_already_waits_for_nobody() {
        let room = room();
        // Not for a turn either.
        let turns = &room.long.turns;
        let all = turns.available_permits() as u32;
        let _turns = turns.acquire_many(all).await.unwrap();
        let held = room.try_hold(answer(4 * MIB), None).unwrap();
        let bytes = room.try_hold(answer(4 * MIB), None).unwrap_err();
        assert!((4 * MIB..5 * MIB).contains(&bytes));
        room.try_hold(answer(100), None).unwrap();
        drop(held);
        room.try_hold(answer(4 * MIB), None).unwrap();
    }

    #[tokio::test]
    async fn the_answer_to_a_write_is_counted_but_never_refused() {
        let room = room();
        let held = [0; 3].map(|_| room.hold_anyway(answer(4 * MIB)));
        assert!(held.iter().all(|held| held.share.is_some()));
        assert_eq!(room.long.units.available_permits(), 0);
    }

    /// An answer's share goes with the response.
    #[tokio::test]
    async fn the_response_has_the_share() {
        let room = room();
        let held = read(&room, 5 * MIB).await.unwrap();
        let response = held.into_response();
        assert!(read(&room, 2 * MIB).await.is_err());
        drop(response);
        assert!(read(&room, 2 * MIB).await.is_ok());
        let small = Held::free(answer(1)).into_response();
        assert!(small.extensions().get::<Share>().is_none());
    }
}
