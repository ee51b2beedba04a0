//! Free disk space, for deciding whether to write optional temporary files.

use std::io;
use std::path::Path;

/// Optional files are written only while the volume has this much free space, because a full disk
/// would fail a log write or a flush and stop the member.
pub(super) const SPARE_BYTES: u64 = if cfg!(test) { 1 } else { 512 << 20 };

/// The space that this process may still use on the volume of `dir`.
pub(crate) fn free_bytes(dir: &Path) -> io::Result<u64> {
    let volume = rustix::fs::statvfs(dir)?;
    Ok(volume.f_bavail.saturating_mul(volume.f_frsize))
}
