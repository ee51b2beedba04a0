//! `snapshot`, with the first release's way to write a database into a file.

use std::io::Write;

pub use crate::formats::snapshot::{SnapshotStatus as Status, *};
use crate::state::mvcc::Changes;

/// Like [`stream()`], but without the checksum at the end.
pub fn save<F: Write>(
    changes: &Changes,
    mut file: F,
    go_on: impl FnMut() -> bool,
) -> Result<F, SaveError> {
    let (mut written, mut is_complete) = (Ok(()), false);
    let streamed = stream(changes, go_on, |piece| {
        if !is_complete {
            written = file.write_all(&piece.bytes);
            is_complete = piece.remaining_bytes == 0;
        }
        written.is_ok()
    });
    written?;
    streamed?;
    file.flush()?;
    Ok(file)
}
