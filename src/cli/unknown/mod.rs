//! Messages for a command or an option that stele does not have.

pub(super) mod command;
pub(super) mod option;
