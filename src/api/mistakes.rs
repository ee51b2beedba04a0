//! Warns of requests that etcd accepts, but that probably do not mean what their author meant.
//!
//! The answer to such a request stays etcd's. Any client can cause these warnings, so they are
//! limited: in one minute, each mistake is logged once, and only the first few mistakes are logged.

use std::net::SocketAddr;

use crate::limits::{LogLimit, MAX_REASONS};

/// The log message. `stele dev` finds these warnings by it, and repeats them in its summary.
pub(crate) const MISTAKE_MESSAGE: &str = "a request probably has a mistake";

/// A request is searched for no more mistakes than the log would show.
pub(super) const MAX_MISTAKES: usize = MAX_REASONS;

/// Enough to recognise a key or a name, and short enough for a line.
const MAX_EXCERPT_BYTES: usize = 100;

#[derive(Default)]
pub(crate) struct MistakeLog(LogLimit<60>);

impl MistakeLog {
    /// `mistake` says what is wrong, what happens instead, and the way out. It must not contain the
    /// key, or else one mistake on many keys would use up the limit.
    pub(super) fn warn(&self, client: Option<SocketAddr>, mistake: &str, key: Option<&[u8]>) {
        if self.0.is_due_for(mistake) {
            let client = client.map_or("unix socket".to_owned(), |address| address.to_string());
            tracing::warn!(client, key = key.map(excerpt), mistake, "{MISTAKE_MESSAGE}");
        }
    }
}

/// The beginning of a client's bytes. Quotes and all that is not printable are escaped.
pub(super) fn excerpt(bytes: &[u8]) -> String {
    let mut shown = &bytes[..bytes.len().min(MAX_EXCERPT_BYTES)];
    // Leave out a character that the limit has split.
    if shown.len() < bytes.len()
        && let Some(last) = shown.utf8_chunks().last()
    {
        shown = &shown[..shown.len() - last.invalid().len()];
    }

    let mut text = String::new();
    for chunk in shown.utf8_chunks() {
        text.extend(chunk.valid().escape_debug());
        text += &chunk.invalid().escape_ascii().to_string();
    }
    if shown.len() < bytes.len() {
        text += "...";
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logging::is_control_or_direction;

    #[test]
    fn an_excerpt_is_short_and_cannot_control_a_terminal() {
        assert_eq!(excerpt("é\n\x1b\u{202e}".as_bytes()), r"é\n\u{1b}\u{202e}");
        assert_eq!(excerpt(b"a\xff"), r"a\xff");
        assert_eq!(excerpt(&[b'a'; 5000]).len(), MAX_EXCERPT_BYTES + 3);
        for start in ["", "a", "aa"] {
            let text = start.to_owned() + &"日".repeat(100);
            assert!(excerpt(text.as_bytes()).ends_with("日..."));
        }
    }

    #[test]
    fn every_control_and_direction_mark_is_escaped() {
        for mark in ('\0'..=char::MAX).filter(|mark| is_control_or_direction(*mark)) {
            let shown = excerpt(format!("a{mark}b").as_bytes());
            assert!(
                shown.bytes().all(|byte| byte.is_ascii_graphic()),
                "{shown:?}"
            );
        }
    }

    #[test]
    fn vowel_signs_stay_readable() {
        assert_eq!(excerpt("ชื่อ हिन्दी".as_bytes()), "ชื่อ हिन्दी");
    }
}
