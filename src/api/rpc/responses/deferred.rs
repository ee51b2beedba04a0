//! Lists whose large values stay in the store until they are sent.
//!
//! A message's length can be computed without reading these values, so a long response needs little
//! memory. Until the values are read, the response holds a *view* of the store: a RocksDB snapshot.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::time::timeout;
use tonic::Result;

use super::blocking::spawn_on;
use super::fields::{field_bytes, put_field_head};
use crate::api::rpc::grpc::Pipe;
use crate::api::rpc::status::log_storage_error;
use crate::state::mvcc::{ReadError, Unread};

/// Large values are read in blocks of this size, which take a few milliseconds each.
const BLOCK_BYTES: usize = 1 << 20;

/// An open view keeps the store from removing old data. The view is therefore released if the
/// client takes longer than this to read one block or chunk.
pub(crate) const MAX_VIEW_WAIT: Duration =
    Duration::from_millis(if cfg!(test) { 10 } else { 5000 });

/// The records of all lists of one message.
pub(super) struct Deferred {
    /// The lists that are not sent yet, in the message's order, each with its encoded size.
    lists: VecDeque<(Unread, usize)>,
    /// False if the records are too large to be in memory all at once.
    pub(super) may_read_all: bool,
    /// Whether the client has taken longer than [`MAX_VIEW_WAIT`] for a block.
    is_slow: bool,
    /// Reads the lists of several blocks.
    pool: Handle,
}

impl Deferred {
    /// Blocks while it sums the record sizes.
    pub(crate) fn new(lists: impl IntoIterator<Item = Unread>, pool: Handle) -> Deferred {
        let with_size = |unread: Unread| {
            let bytes = unread.lens().map(field_bytes).sum();
            (unread, bytes)
        };
        Deferred {
            lists: lists.into_iter().map(with_size).collect(),
            may_read_all: true,
            is_slow: false,
            pool,
        }
    }

    /// The encoded size of each list, from the one at position `first` on.
    pub(super) fn sizes_from(&self, first: usize) -> impl Iterator<Item = usize> {
        self.lists.range(first..).map(|(_, bytes)| *bytes)
    }

    /// Whether deferring is worthwhile: there are large values, and at least `min_bytes` in total.
    pub(super) fn is_large(&self, min_bytes: usize) -> bool {
        self.sizes_from(0).sum::<usize>() >= min_bytes
            && self.lists.iter().any(|(unread, _)| unread.has_large())
    }

    /// Reads the next list into memory, on the caller's thread.
    pub(super) fn read_next(&mut self) -> Result<Vec<Bytes>, ReadError> {
        self.next().read_all()
    }

    /// Like [`Deferred::read_next`], but in a pool.
    pub(super) async fn read_next_in_pool(&mut self) -> Result<Vec<Bytes>> {
        let pool = self.pool_for_next();
        let unread = self.next();
        let read = || unread.read_all().map_err(log_storage_error);
        spawn_on(&pool, read).await
    }

    /// Sends the next list, reading one block ahead. Once the client is slow, this reads all blocks
    /// without waiting, so that the view can be released. Their memory is already reserved.
    pub(super) async fn send_next(&mut self, field: u32, pipe: &Pipe) -> Result<()> {
        let pool = self.pool_for_next();
        let list = self.next();
        let read = |unread: Unread| {
            (!unread.is_empty()).then(|| spawn_on(&pool, move || read_block(unread, field)))
        };
        let mut next = read(list);
        while let Some(reading) = next {
            let (block, rest) = reading.await?;
            next = read(rest);
            if !self.may_read_all {
                pipe.writable().await;
            } else if !self.is_slow {
                self.is_slow = timeout(MAX_VIEW_WAIT, pipe.writable()).await.is_err();
            }
            pipe.write(block);
        }
        Ok(())
    }

    /// A list of one block goes to the ordinary blocking pool. Otherwise a transaction would wait
    /// behind other clients' long reads once for each of its operations.
    fn pool_for_next(&self) -> Handle {
        match self.lists.front() {
            Some((_, bytes)) if *bytes > BLOCK_BYTES => self.pool.clone(),
            _ => Handle::current(),
        }
    }

    fn next(&mut self) -> Unread {
        let (unread, _) = self.lists.pop_front().expect("every list is deferred");
        unread
    }
}

fn read_block(mut unread: Unread, field: u32) -> Result<(Bytes, Unread)> {
    let (mut count, mut bytes) = (0, 0);
    for len in unread.lens() {
        (count, bytes) = (count + 1, bytes + field_bytes(len));
        if bytes >= BLOCK_BYTES {
            break;
        }
    }
    let mut block = Vec::with_capacity(bytes);
    let mut append = |record: &[u8]| {
        put_field_head(&mut block, field, record.len());
        block.extend_from_slice(record);
    };
    unread
        .visit(count, &mut append)
        .map_err(log_storage_error)?;
    Ok((block.into(), unread))
}
