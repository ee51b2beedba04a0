//! `stele dev`: a throwaway server or cluster, which leaves no process and no file behind.
//!
//! ```text
//!                                 process group
//! stele dev                       the caller's
//!   └─ stele guard-dev            its own session, to survive a kill of the caller's group
//!        └─ stele supervise-dev   the caller's, so that it can print and gets Ctrl-C
//!             ├─ stele serve      its own, so that it still serves after Ctrl-C
//!             └─ COMMAND          the caller's, so that it can use the terminal
//! ```
//!
//! [`supervisor`] does the work. A killed process cannot clean up, so [`guards`] has the two
//! processes above it. Each of the three cleans up if another is killed.
//!
//! The supervisor runs the command beside a [`cluster`], once or many times ([`explore`]). The
//! members report their calls and faults ([`record`]), and tests send requests ([`control`]).

mod children;
mod cluster;
mod control;
mod explore;
mod guards;
mod load;
mod member_log;
mod members;
mod options;
mod record;
mod stderr;
mod supervisor;

pub(super) use self::guards::{GUARD_ARGUMENT, guard, run};
pub(super) use self::options::DevOptions;
pub(super) use self::supervisor::{SUPERVISOR_ARGUMENT, supervise};
