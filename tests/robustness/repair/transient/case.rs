//! Describes a cluster and its fault, and draws both from a seed.

use std::fmt;

use rand::Rng as _;
use rand::rngs::StdRng;

use super::io_errors::Calls;
use super::mount::MountPoint;
use crate::support::process::Program;
use crate::support::settings::{pick, random};

#[derive(Clone, Copy)]
pub struct Case {
    pub members: usize,
    pub is_auto: bool,
    /// `--stele-archive` with `--stele-archive-restore`. Several members need `auto` for that.
    pub has_archive: bool,
    /// Whether the log has a volume of its own.
    pub has_wal_dir: bool,
    /// How many members get the fault. The others keep running.
    pub victims: usize,
    /// The first victim's number, counted from the leader's.
    pub after_leader: usize,
    pub fault: Fault,
    /// The error of a [`Fault::IoError`].
    pub errno: i32,
    /// Without `has_wal_dir`, a late volume has both parts.
    pub parts: &'static [Part],
    pub onset: Onset,
    pub length: Length,
}

#[derive(Clone, Copy, PartialEq)]
pub enum Fault {
    LateVolume(MountPoint),
    /// The first `spared` calls succeed, so that errors reach the later steps of a start too.
    IoError {
        calls: Calls,
        spared: i64,
    },
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Part {
    Store,
    Log,
}

pub const STORE: &[Part] = &[Part::Store];
pub const LOG: &[Part] = &[Part::Log];
pub const BOTH: &[Part] = &[Part::Store, Part::Log];

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Onset {
    AfterStop,
    AfterKill,
    Running,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Length {
    /// One call fails for each part.
    Once,
    /// By victim, ascending. The time counts from when all victims have met the fault.
    Seconds([u64; 3]),
    /// Until all members vote, although the victims lack their volumes.
    UntilServing,
    /// Until each victim has given up on its files.
    UntilSetAside,
}

impl Case {
    pub fn draw(seed: u64) -> Case {
        let random = &mut random(seed);
        let members = pick(random, &[1, 3, 3, 3, 3]);
        let is_auto = random.random_bool(0.6);
        let mut case = Case {
            members,
            is_auto,
            has_archive: (is_auto || members == 1) && random.random(),
            has_wal_dir: random.random_bool(0.3),
            victims: random.random_range(1..=members),
            after_leader: random.random_range(0..members),
            fault: draw_fault(random),
            errno: libc::EIO,
            parts: pick(random, &[STORE, LOG, BOTH]),
            onset: pick(random, &[Onset::AfterStop, Onset::AfterKill]),
            length: Length::Once,
        };
        match case.fault {
            Fault::LateVolume(_) => {
                case.length = draw_seconds(random, 60);
                if !case.has_wal_dir {
                    case.parts = BOTH;
                }
            }
            Fault::IoError { .. } => {
                if random.random_bool(0.6) {
                    case.length = draw_seconds(random, 20);
                }
                if random.random() {
                    case.onset = Onset::Running;
                }
                case.errno = pick(
                    random,
                    &[libc::EIO, libc::EIO, libc::EUCLEAN, libc::EBADMSG],
                );
            }
        }
        case
    }

    /// etcd lacks stele's options, and never replaces a member by itself.
    pub fn for_program(mut self, program: Program) -> Case {
        if program == Program::Etcd {
            self.is_auto = false;
            self.has_archive = false;
            if self.length == Length::UntilServing && !self.looks_like_first_start() {
                self.length = Length::Seconds([15; 3]);
            }
        }
        self
    }

    /// Whether the members may found an interim cluster.
    pub fn looks_like_first_start(&self) -> bool {
        self.fault == Fault::LateVolume(MountPoint::Writable)
            && self.parts == BOTH
            && self.victims == self.members
    }

    /// Whether members without their volumes found an interim cluster at once, with the same ids.
    pub fn always_needs_restart(&self) -> bool {
        self.looks_like_first_start() && !self.is_auto && !self.has_archive
    }
}

fn draw_fault(random: &mut StdRng) -> Fault {
    let spared = pick(random, &[0, 0, 1, 2, 3, 5, 8]);
    let io_error = |calls| Fault::IoError { calls, spared };
    match random.random_range(0..12) {
        0..4 => Fault::LateVolume(MountPoint::Writable),
        4 => Fault::LateVolume(MountPoint::ReadOnly),
        5 => Fault::LateVolume(MountPoint::Forbidden),
        6..10 => io_error(Calls::Reads),
        _ => io_error(Calls::Writes),
    }
}

/// Favours short times, and those around the 10 s after which a member repairs.
fn draw_seconds(random: &mut StdRng, max_seconds: u64) -> Length {
    let mut seconds = [0; 3].map(|_| {
        let range = pick(random, &[1..=7, 8..=13, 1..=max_seconds]);
        random.random_range(range)
    });
    if random.random() {
        seconds = [seconds[0]; 3];
    }
    seconds.sort_unstable();
    Length::Seconds(seconds)
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.victims, self.members)?;
        for (is_set, option) in [
            (self.is_auto, "auto"),
            (self.has_archive, "archive"),
            (self.has_wal_dir, "wal-dir"),
        ] {
            if is_set {
                write!(f, ", {option}")?;
            }
        }
        write!(f, ": {:?}, {:?} ", self.onset, self.parts)?;
        match self.fault {
            Fault::LateVolume(point) => write!(f, "late on {point:?}")?,
            Fault::IoError { calls, spared } => {
                write!(f, "errno {} after {spared} {calls:?}", self.errno)?;
            }
        }
        match self.length {
            Length::Seconds(seconds) => write!(f, ", {:?} s", &seconds[..self.victims]),
            length => write!(f, ", {length:?}"),
        }
    }
}
