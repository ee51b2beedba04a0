//! What clients call.
//!
//! This layer turns calls into commands and reads, and their results into responses. It checks
//! permissions and limits, and owns the codes and texts of errors. It changes the state only by
//! proposing commands to [`cluster`](crate::cluster), and reads [`state`](crate::state) directly.
//!
//! ```text
//!             gRPC
//!  net ──────────────────────────────> rpc ──> commands and reads
//!   │   HTTP          JSON, console     ^ ├──> traces   spans for a collector
//!   └───────> web ──────────────────────┘ └──> undo     resets keys to an earlier state
//!              └──> health, metrics, version
//! ```
//!
//! `rpc` and `web` report the likely errors in valid requests to `mistakes`.

pub(crate) mod mistakes;
pub(crate) mod rpc;
pub(crate) mod traces;
pub(crate) mod undo;
pub(crate) mod web;
