//! How members agree.
//!
//! This layer puts commands into one order, makes them durable on a majority, and applies them to
//! [`state`](crate::state) on every member. It also runs the tasks that propose commands without a
//! client. It knows neither the callers nor the meaning of a command, except that `turns` delays
//! some transactions before they are proposed.
//!
//! ```text
//!  api ──────┐
//!  chores ───┼─ propose ─> consensus <─ raft's messages ─> peers <─ net ─> other members
//!  space ────┘                │
//!                             └──> the raft log (`formats::wal`), then the machine
//! ```

pub(crate) mod chores;
pub(crate) mod consensus;
pub(crate) mod peers;
pub(crate) mod space;
pub(crate) mod turns;
