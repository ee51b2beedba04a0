//! Better tips for options that people expect of a command, but that it lacks.
//!
//! clap's own tip is to put `--` before the option, which would turn it into a key or a command.

use clap::error::{ContextKind, ContextValue, ErrorKind};

/// Replaces clap's tip in an error of `command`, if there is a better one.
pub(in crate::cli) fn improve_tip(command: Option<&str>, error: &mut clap::Error) {
    if error.kind() != ErrorKind::UnknownArgument {
        return;
    }
    let Some(option) = error.get(ContextKind::InvalidArg).map(ToString::to_string) else {
        return;
    };

    let tip = match command {
        Some("put") if option == "--ttl" => {
            "a key expires with its lease; run `stele lease grant SECONDS`, and pass the id as --lease"
        }
        Some("dev") if option.starts_with("--") => {
            "pass an option of the server with --server-option, as in '--server-option=--auto-tls'"
        }
        _ => return,
    };
    let tips = ContextValue::StyledStrs(vec![tip.into()]);
    error.insert(ContextKind::Suggested, tips);
}
