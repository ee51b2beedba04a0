//! A bounded channel with many senders and one receiver, which is a thread or a task.
//!
//! The receiver sleeps as soon as the queue is empty. A single client's put wakes several threads
//! in turn, and each thread then waits a few hundred microseconds for its next item.
//! General-purpose channels spin before they sleep, which costs more CPU time than the put.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, TryRecvError, TrySendError};
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use parking_lot::{Condvar, Mutex, MutexGuard};

pub(in crate::cluster::consensus) fn bounded<T>(capacity: usize) -> (Sender<T>, Receiver<T>) {
    assert!(capacity > 0);
    let queue = Arc::new(Queue {
        state: Mutex::new(ChannelState {
            items: VecDeque::new(),
            senders: 1,
            has_receiver: true,
            task: None,
        }),
        capacity,
        has_items: Condvar::new(),
        has_room: Condvar::new(),
    });
    (Sender(queue.clone()), Receiver(queue))
}

struct Queue<T> {
    state: Mutex<ChannelState<T>>,
    capacity: usize,
    has_items: Condvar,
    has_room: Condvar,
}

struct ChannelState<T> {
    /// Only `force_send` can grow this beyond `capacity`. Empty once the receiver is dropped.
    items: VecDeque<T>,
    senders: usize,
    has_receiver: bool,
    /// Set while a task waits for an item.
    task: Option<Waker>,
}

impl<T> Queue<T> {
    /// Adds an item, and wakes the receiver outside the lock.
    fn push(&self, mut state: MutexGuard<'_, ChannelState<T>>, item: T) {
        state.items.push_back(item);
        let task = state.task.take();
        drop(state);
        match task {
            Some(task) => task.wake(),
            None => _ = self.has_items.notify_one(),
        }
    }
}

/// The other end of the channel has been dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::cluster::consensus) struct Disconnected;

pub(in crate::cluster::consensus) struct Sender<T>(Arc<Queue<T>>);

impl<T> Sender<T> {
    /// Sends an item, blocking while the queue is full.
    pub(in crate::cluster::consensus) fn send(&self, item: T) -> Result<(), Disconnected> {
        let queue = &*self.0;
        let mut state = queue.state.lock();
        while state.has_receiver && state.items.len() >= queue.capacity {
            queue.has_room.wait(&mut state);
        }
        if !state.has_receiver {
            return Err(Disconnected);
        }
        queue.push(state, item);
        Ok(())
    }

    /// Adds an item even to a full queue. The caller bounds the number of such items.
    pub(in crate::cluster::consensus) fn force_send(&self, item: T) -> Result<(), Disconnected> {
        let state = self.0.state.lock();
        if !state.has_receiver {
            return Err(Disconnected);
        }
        self.0.push(state, item);
        Ok(())
    }

    pub(in crate::cluster::consensus) fn try_send(&self, item: T) -> Result<(), TrySendError<T>> {
        let queue = &*self.0;
        let state = queue.state.lock();
        if !state.has_receiver {
            return Err(TrySendError::Disconnected(item));
        }
        if state.items.len() >= queue.capacity {
            return Err(TrySendError::Full(item));
        }
        queue.push(state, item);
        Ok(())
    }

    /// The number of free slots. If there is only one sender, they stay free until it sends.
    pub(in crate::cluster::consensus) fn room(&self) -> usize {
        self.0
            .capacity
            .saturating_sub(self.0.state.lock().items.len())
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.state.lock().senders += 1;
        Sender(self.0.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.senders -= 1;
        if state.senders == 0 {
            drop(state);
            self.0.has_items.notify_one();
        }
    }
}

/// Dropping the receiver drops the queued items.
pub(in crate::cluster::consensus) struct Receiver<T>(Arc<Queue<T>>);

impl<T> Receiver<T> {
    pub(in crate::cluster::consensus) fn is_empty(&self) -> bool {
        self.0.state.lock().items.is_empty()
    }

    /// Ready once the queue has an item. A receiver uses either this or the blocking methods.
    pub(in crate::cluster::consensus) fn poll_filled(&self, cx: &Context<'_>) -> Poll<()> {
        let mut state = self.0.state.lock();
        if !state.items.is_empty() {
            return Poll::Ready(());
        }
        state.task = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Waits for the next item.
    pub(in crate::cluster::consensus) fn recv(&self) -> Result<T, Disconnected> {
        let mut state = self.0.state.lock();
        loop {
            match self.take(&mut state) {
                Ok(item) => return Ok(item),
                Err(TryRecvError::Empty) => self.0.has_items.wait(&mut state),
                Err(TryRecvError::Disconnected) => return Err(Disconnected),
            }
        }
    }

    /// Waits for the next item until `deadline`.
    pub(in crate::cluster::consensus) fn recv_until(
        &self,
        deadline: Instant,
    ) -> Result<T, RecvTimeoutError> {
        let mut state = self.0.state.lock();
        loop {
            match self.take(&mut state) {
                Ok(item) => return Ok(item),
                Err(TryRecvError::Disconnected) => return Err(RecvTimeoutError::Disconnected),
                Err(TryRecvError::Empty) => {}
            }
            let waited = self.0.has_items.wait_until(&mut state, deadline);
            if waited.timed_out() && state.items.is_empty() {
                return Err(RecvTimeoutError::Timeout);
            }
        }
    }

    pub(in crate::cluster::consensus) fn try_recv(&self) -> Result<T, TryRecvError> {
        self.take(&mut self.0.state.lock())
    }

    /// Yields items until the queue is empty.
    pub(in crate::cluster::consensus) fn try_iter(&self) -> impl Iterator<Item = T> + '_ {
        std::iter::from_fn(|| self.try_recv().ok())
    }

    fn take(&self, state: &mut ChannelState<T>) -> Result<T, TryRecvError> {
        match state.items.pop_front() {
            Some(item) => {
                self.0.has_room.notify_one();
                Ok(item)
            }
            None if state.senders == 0 => Err(TryRecvError::Disconnected),
            None => Err(TryRecvError::Empty),
        }
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.has_receiver = false;
        let items = std::mem::take(&mut state.items);
        drop(state);
        self.0.has_room.notify_all();
        // Drop the items outside the lock: one may hold a sender, whose `Drop` takes the lock.
        drop(items);
    }
}

#[cfg(test)]
mod tests {
    use std::thread;
    use std::time::Duration;

    use super::*;

    #[test]
    fn items_come_in_order_and_room_is_waited_for() {
        let (sender, receiver) = bounded(2);
        assert_eq!(sender.try_send(0), Ok(()));
        assert_eq!(sender.room(), 1);
        assert_eq!(sender.try_send(1), Ok(()));
        assert_eq!(sender.room(), 0);
        assert_eq!(sender.try_send(2), Err(TrySendError::Full(2)));
        let second = sender.clone();
        let sending = thread::spawn(move || {
            for item in 2..1000 {
                second.send(item).unwrap();
            }
        });
        drop(sender);
        for item in 0..1000 {
            assert_eq!(receiver.recv(), Ok(item));
        }
        sending.join().unwrap();
        assert_eq!(receiver.recv(), Err(Disconnected));
        assert_eq!(receiver.try_recv(), Err(TryRecvError::Disconnected));
    }

    #[test]
    fn an_empty_queue_times_out() {
        let (sender, receiver) = bounded(1);
        let soon = Instant::now() + Duration::from_millis(1);
        assert_eq!(receiver.try_recv(), Err(TryRecvError::Empty));
        assert_eq!(receiver.recv_until(soon), Err(RecvTimeoutError::Timeout));
        sender.send("item").unwrap();
        assert_eq!(receiver.recv_until(soon), Ok("item"));
        drop(sender);
        let ended = receiver.recv_until(soon + Duration::from_secs(60));
        assert_eq!(ended, Err(RecvTimeoutError::Disconnected));
    }

    #[test]
    fn each_side_learns_that_the_other_is_gone() {
        let (sender, receiver) = bounded::<()>(1);
        let waiting = thread::spawn(move || receiver.recv());
        thread::sleep(Duration::from_millis(5));
        drop(sender);
        assert_eq!(waiting.join().unwrap(), Err(Disconnected));

        let (sender, receiver) = bounded(1);
        let queued = Arc::new(());
        sender.send(queued.clone()).unwrap();
        let blocked = sender.clone();
        let item = queued.clone();
        let waiting = thread::spawn(move || blocked.send(item));
        thread::sleep(Duration::from_millis(5));
        drop(receiver);
        assert_eq!(waiting.join().unwrap(), Err(Disconnected));
        let refused = sender.try_send(queued.clone());
        assert!(matches!(refused, Err(TrySendError::Disconnected(_))));
        drop(refused);
        assert_eq!(Arc::strong_count(&queued), 1, "what was queued is dropped");
    }
}
