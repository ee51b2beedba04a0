//! The memory budget for large responses (`--stele-max-inflight-bytes`).
//!
//! A large read waits for a read permit, which limits concurrency, then reserves its estimated size.
//! The response keeps the reservation until its last byte is sent. A read never waits for memory
//! while it holds a reservation, so there is no deadlock.
//!
//! A read that has waited for [`STARVED_AFTER`] is *starved*. Only then do the connections drop the
//! responses in its portion of the budget whose clients have stalled.

use std::pin::pin;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tonic::{Result, Status};

use super::list::ListResponse;
use super::reservation::{LARGE_BYTES, Reservation};
use super::waiters::Waiters;
use crate::api::rpc::byte_budget::ByteBudget;
use crate::limits::{Overload, refuse};

/// A quarter of the budget is kept for responses up to this size, so that they never wait
/// behind lists of the whole store.
const MEDIUM_BYTES: usize = 1 << 20;

/// A shorter wait is normal while other large responses are sent.
const STARVED_AFTER: Duration = Duration::from_secs(1);

/// The size of a budget for one kind of response, in addition to the [`MemoryBudget`]. Replies to
/// writes have one, and so do paused watchers.
pub(crate) fn side_budget_bytes(max_inflight_bytes: usize) -> usize {
    max_inflight_bytes / 4
}

pub(crate) struct MemoryBudget {
    medium: Portion,
    huge: Portion,
    /// How long a read waits for a read permit, and then for memory.
    max_wait: Duration,
}

struct Portion {
    read_permits: Semaphore,
    memory: ByteBudget,
    starved: Waiters,
}

impl Portion {
    fn reservation(&self, permits: OwnedSemaphorePermit) -> Reservation {
        Reservation {
            permits: Some(permits),
            starved: Some(self.starved.clone()),
            is_unbounded: false,
        }
    }

    /// Why no read permit is free. A read keeps its permit while it waits for memory.
    fn cause_of_wait(&self) -> Overload {
        match self.memory.is_full() {
            true => Overload::ResponseMemory,
            false => Overload::LongReads,
        }
    }

    async fn acquire(&self, bytes: usize) -> OwnedSemaphorePermit {
        let mut waiting = pin!(self.memory.reserve(bytes));
        if let Ok(held) = timeout(STARVED_AFTER, &mut waiting).await {
            return held;
        }
        let _starved = self.starved.join();
        waiting.await
    }
}

/// Why a read has no response.
pub(crate) enum HoldError {
    /// The wait for a read permit or for memory was too long. The caller may wait again, so this
    /// counts as a refusal only when it becomes a status.
    Busy(Overload),
    Read(Status),
}

impl From<HoldError> for Status {
    fn from(error: HoldError) -> Status {
        match error {
            HoldError::Busy(overload) => refuse(overload).into(),
            HoldError::Read(status) => status,
        }
    }
}

impl MemoryBudget {
    pub(crate) fn new(bytes: usize, read_permits: usize, max_wait: Duration) -> MemoryBudget {
        let portion = |name, bytes: usize| Portion {
            read_permits: Semaphore::new(read_permits),
            memory: ByteBudget::new(name, bytes),
            starved: Waiters::default(),
        };
        MemoryBudget {
            medium: portion("medium_responses", bytes / 4),
            huge: portion("large_responses", bytes - bytes / 4),
            max_wait,
        }
    }

    pub(crate) fn try_reserve(&self, bytes: usize) -> Option<Reservation> {
        let portion = self.portion(bytes);
        let held = portion.memory.try_reserve(bytes)?;
        Some(portion.reservation(held))
    }

    /// Reserves memory for a response without waiting. If too little is free, drops the response
    /// and returns its size.
    pub(crate) fn try_hold<M>(
        &self,
        mut response: ListResponse<M>,
    ) -> Result<ListResponse<M>, usize> {
        if !self.fit(&mut response) {
            response.memory = self.try_reserve(response.bytes).ok_or(response.bytes)?;
        }
        Ok(response)
    }

    /// Runs `reading` once there is memory for about `expected_bytes`.
    pub(crate) async fn hold<M>(
        &self,
        expected_bytes: usize,
        reading: impl Future<Output = Result<ListResponse<M>>>,
    ) -> Result<ListResponse<M>, HoldError> {
        let portion = self.portion(expected_bytes);
        let read_permit = timeout(self.max_wait, portion.read_permits.acquire()).await;
        let read_permit = read_permit.map_err(|_| HoldError::Busy(portion.cause_of_wait()))?;
        let _read_permit = read_permit.expect("the semaphore is never closed");
        let memory = self.reserve(expected_bytes).await?;
        let mut response = reading.await.map_err(HoldError::Read)?;
        response.memory = memory;
        if !self.fit(&mut response) {
            response.memory = self.reserve(response.bytes).await?;
        }
        Ok(response)
    }

    /// Reads a response whose size cannot be estimated, then reserves its memory. If too little is
    /// free, the response is dropped and read again later, so a waiting caller holds no memory.
    pub(crate) async fn hold_or_repeat<M, Reading>(
        &self,
        read: impl Fn() -> Reading,
    ) -> Result<ListResponse<M>, HoldError>
    where
        Reading: Future<Output = Result<ListResponse<M>>>,
    {
        match self.try_hold(read().await.map_err(HoldError::Read)?) {
            Ok(response) => Ok(response),
            Err(bytes) => Box::pin(self.hold(bytes, read())).await,
        }
    }

    /// Reserves memory for a write's response. The write is already applied, so it can be neither
    /// refused nor repeated. If too little is free, reserves all that is left.
    pub(crate) fn hold_anyway<M>(&self, mut response: ListResponse<M>) -> ListResponse<M> {
        if response.bytes >= LARGE_BYTES {
            let portion = self.portion(response.bytes);
            let held = portion.memory.reserve_up_to(response.bytes);
            let is_short = !portion.memory.covers(&held, response.bytes);
            response.memory = portion.reservation(held);
            response.memory.is_unbounded = is_short;
        }
        response
    }

    /// Shrinks the reservation to the response's size. If the reservation is too small, releases it
    /// and returns false. Waiting for more memory while holding some could deadlock.
    fn fit<M>(&self, response: &mut ListResponse<M>) -> bool {
        let held = std::mem::take(&mut response.memory);
        if response.bytes < LARGE_BYTES {
            return true;
        }
        let memory = &self.portion(response.bytes).memory;
        let is_enough = |permits: &OwnedSemaphorePermit| memory.covers(permits, response.bytes);
        let Some(mut permits) = held.permits.filter(is_enough) else {
            return false;
        };
        memory.shrink(&mut permits, response.bytes);
        response.memory.permits = Some(permits);
        response.memory.starved = held.starved;
        true
    }

    async fn reserve(&self, bytes: usize) -> Result<Reservation, HoldError> {
        let portion = self.portion(bytes);
        let held = timeout(self.max_wait, portion.acquire(bytes)).await;
        let held = held.map_err(|_| HoldError::Busy(Overload::ResponseMemory))?;
        Ok(portion.reservation(held))
    }

    /// Returns the portion of the budget that serves a response of this size.
    fn portion(&self, bytes: usize) -> &Portion {
        match bytes {
            ..=MEDIUM_BYTES => &self.medium,
            _ => &self.huge,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::rpc::responses::SharedReservation;
    use crate::api::rpc::status;
    use crate::net::h2::HeldMemory as _;

    const MIB: usize = 1 << 20;

    /// 12 MiB for huge responses and 4 MiB for medium ones. Reads do not wait.
    fn budget() -> MemoryBudget {
        MemoryBudget::new(16 * MIB, 1, Duration::ZERO)
    }

    fn response(mib: usize) -> ListResponse<()> {
        let mut response = ListResponse::new(());
        response.bytes = mib * MIB;
        response
    }

    async fn read(budget: &MemoryBudget, expected_mib: usize, mib: usize) -> Option<Reservation> {
        let reading = async {
            tokio::task::yield_now().await;
            Ok(response(mib))
        };
        let outcome = budget.hold(expected_mib * MIB, reading).await;
        let check = |error: Status| assert_eq!(error.message(), status::TOO_MANY_REQUESTS.text);
        Some(outcome.map_err(Status::from).map_err(check).ok()?.memory)
    }

    #[tokio::test]
    async fn a_response_takes_its_real_size_whatever_was_expected() {
        let budget = budget();
        for expected in [0, 4, 8, 40] {
            let _held = read(&budget, expected, 8).await.unwrap();
            assert!(read(&budget, expected, 5).await.is_none());
            assert!(read(&budget, 4, 4).await.is_some());
        }
    }

    #[tokio::test]
    async fn a_response_larger_than_the_budget_excludes_only_huge_ones() {
        let budget = budget();
        let held = read(&budget, 40, 40).await.unwrap();
        assert!(read(&budget, 2, 2).await.is_none());
        assert!(read(&budget, 1, 1).await.is_some());
        drop(held);
        let _other = read(&budget, 2, 2).await.unwrap();
        assert!(read(&budget, 40, 40).await.is_none());
    }

    #[tokio::test]
    async fn reads_that_outgrow_their_estimates_do_not_deadlock() {
        for read_permits in [1, 3] {
            let budget = MemoryBudget::new(16 * MIB, read_permits, Duration::from_secs(60));
            let grow = async || assert!(read(&budget, 4, 8).await.is_some());
            tokio::join!(grow(), grow(), grow(), grow());
        }
    }

    #[test]
    fn finished_reads_need_no_turn_and_writes_are_never_refused() {
        let mut budget = budget();
        budget.huge.read_permits = Semaphore::new(0);
        let _read = budget.try_hold(response(8)).unwrap();
        assert_eq!(budget.try_hold(response(8)).err(), Some(8 * MIB));
        let written = [2, 8].map(|mib| budget.hold_anyway(response(mib)));
        assert!(budget.huge.memory.try_reserve(1).is_none());
        let is_needed = written.map(|response| SharedReservation::new(response.memory).is_needed());
        assert_eq!(is_needed, [false, true]);
    }

    #[tokio::test]
    async fn memory_is_needed_only_while_a_read_of_its_portion_is_starved() {
        let budget = MemoryBudget::new(16 * MIB, 1, Duration::MAX);
        let huge = SharedReservation::new(read(&budget, 40, 8).await.unwrap());
        let medium = SharedReservation::new(read(&budget, 1, 1).await.unwrap());
        assert!(!huge.is_needed());
        let starved = async {
            while !huge.is_needed() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::select! {
            _ = read(&budget, 8, 8) => panic!("the budget has no room"),
            () = starved => {}
        }
        assert!(!huge.is_needed() && !medium.is_needed());
    }
}
