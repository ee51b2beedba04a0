//! The cases that run with every seed. Each has found a bug, or reaches a rule that seeds rarely do.

use super::case::{BOTH, Case, Fault, LOG, Length, Onset, STORE};
use super::io_errors::Calls;
use super::mount::MountPoint;

const LATE: Case = Case {
    members: 3,
    is_auto: true,
    has_archive: false,
    has_wal_dir: false,
    victims: 1,
    after_leader: 0,
    fault: Fault::LateVolume(MountPoint::Writable),
    errno: libc::EIO,
    parts: BOTH,
    onset: Onset::AfterKill,
    length: Length::Seconds([3; 3]),
};

const EIO: Case = Case {
    fault: Fault::IoError {
        calls: Calls::Reads,
        spared: 0,
    },
    length: Length::Once,
    ..LATE
};

pub const SHORT: &[(&str, Case)] = &[
    // The member is replaced, and joins again after a restart on its volume.
    (
        "replaced",
        Case {
            length: Length::UntilServing,
            ..LATE
        },
    ),
    // The old volume must not roll back a member that has restored its archive.
    (
        "interim-archive-sole",
        Case {
            members: 1,
            is_auto: false,
            has_archive: true,
            length: Length::UntilServing,
            ..LATE
        },
    ),
    // The archive's state must not be installed over the store.
    (
        "late-archive",
        Case {
            members: 1,
            is_auto: false,
            has_archive: true,
            ..LATE
        },
    ),
    // A new identity must not be written into the store.
    (
        "late-sole",
        Case {
            members: 1,
            length: Length::Seconds([1; 3]),
            ..LATE
        },
    ),
    // A member that cannot write must not have its former self removed, however long it tries.
    (
        "unwritable",
        Case {
            fault: Fault::LateVolume(MountPoint::Forbidden),
            length: Length::Seconds([12; 3]),
            ..LATE
        },
    ),
    // One error must not cost the membership.
    ("eio-log", Case { parts: LOG, ..EIO }),
    // One error must not mark a member as damaged.
    (
        "eio-running",
        Case {
            victims: 3,
            onset: Onset::Running,
            ..EIO
        },
    ),
    // The error of a corrupt ext4 or XFS leads to a repair, as EIO does.
    (
        "euclean-lasting-store",
        Case {
            is_auto: false,
            errno: libc::EUCLEAN,
            parts: STORE,
            onset: Onset::Running,
            length: Length::UntilSetAside,
            ..EIO
        },
    ),
];

/// The short run leaves these out.
pub const LONG: &[(&str, Case)] = &[
    // The members keep serving their interim cluster.
    (
        "interim-auto",
        Case {
            victims: 3,
            length: Length::UntilServing,
            ..LATE
        },
    ),
    // Members that wait for a quorum must look at their directories again.
    ("late-majority", Case { victims: 2, ..LATE }),
    // One error must not start an endless wait.
    (
        "eio-log-majority",
        Case {
            parts: LOG,
            victims: 2,
            ..EIO
        },
    ),
    // No peer can send a store, so each member must verify its own again.
    (
        "eio-shared-storage",
        Case {
            is_auto: false,
            victims: 3,
            parts: STORE,
            onset: Onset::Running,
            length: Length::Seconds([5; 3]),
            ..EIO
        },
    ),
    // The members keep serving a cluster that they have restored from the archive.
    (
        "interim-archive",
        Case {
            has_archive: true,
            victims: 3,
            length: Length::UntilServing,
            ..LATE
        },
    ),
    // An interim cluster with the same ids leaves the volumes alone.
    (
        "interim-default",
        Case {
            is_auto: false,
            victims: 3,
            length: Length::UntilServing,
            ..LATE
        },
    ),
    // With `auto`, another path leads to the restore.
    (
        "late-archive-auto",
        Case {
            members: 1,
            has_archive: true,
            ..LATE
        },
    ),
    // The first volume restores the quorum, which lets the other victim be replaced.
    (
        "late-staggered",
        Case {
            victims: 2,
            length: Length::Seconds([3, 60, 60]),
            ..LATE
        },
    ),
    // The log goes on beside a fetched store, and then meets its old store again.
    (
        "late-store",
        Case {
            is_auto: false,
            has_wal_dir: true,
            parts: STORE,
            length: Length::UntilServing,
            ..LATE
        },
    ),
    // The replacement's store meets the log of the former member.
    (
        "late-log",
        Case {
            has_wal_dir: true,
            parts: LOG,
            length: Length::UntilServing,
            ..LATE
        },
    ),
    // An error that lasts leads to a repair, which keeps the old store.
    (
        "eio-lasting-store",
        Case {
            is_auto: false,
            parts: STORE,
            onset: Onset::Running,
            length: Length::UntilSetAside,
            ..EIO
        },
    ),
    // An error that lasts leads to a replacement, which keeps the old files.
    (
        "eio-lasting-log",
        Case {
            parts: LOG,
            length: Length::UntilSetAside,
            ..EIO
        },
    ),
];
