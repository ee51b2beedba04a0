//! Why an entry cannot be read. An unreadable entry stops the member.

use thiserror::Error;

use super::MAX_ENTRY_TXN_DEPTH;
use crate::state::machine::version::UnknownCommand;

#[derive(Debug, Error)]
pub enum EntryError {
    #[error(transparent)]
    Protobuf(#[from] prost::DecodeError),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error(transparent)]
    Unknown(#[from] UnknownCommand),
    #[error("it holds transactions nested more than {} deep", MAX_ENTRY_TXN_DEPTH)]
    TooDeep,
    #[error("it changes several members at once")]
    JointChange,
    #[error("{0}")]
    Content(String),
}
