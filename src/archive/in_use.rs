//! Remembers in a member's directory which archive its cluster uses. All calls block.
//!
//! If the folder of that archive is missing, so is its volume. A new folder would be on the wrong disk,
//! and the volume would hide it when it returns.

use tracing::warn;

use crate::state::storage::data_dir::{MarkerFile, MarkerFiles};

pub(super) fn is_in_use(markers: &MarkerFiles, url: &str) -> bool {
    markers.read(MarkerFile::Archive).as_deref() == Some(url.trim_end_matches('/'))
}

/// A failure is only logged, because the archive matters most when the member's disk is in trouble.
pub(crate) fn record_in_use(markers: &MarkerFiles, url: &str) {
    if let Err(error) = markers.write(MarkerFile::Archive, url.trim_end_matches('/')) {
        warn!(%error, "cannot write member/snap/archive; the next start may overlook that the archive's volume is missing");
    }
}
