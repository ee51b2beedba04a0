//! Keeps text from clients from controlling a terminal, or from reordering the text around it.

use std::borrow::Cow;

/// Whether this is a control character, a line separator, or changes the direction of text.
pub(crate) fn is_control_or_direction(character: char) -> bool {
    character.is_control()
        || matches!(
            character,
            '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
        )
}

/// Writes such characters as `\uNNNN`, except newlines and tabs. JSON keeps its meaning.
pub(crate) fn escape_controls(text: &str) -> Cow<'_, str> {
    let is_escaped = |it: char| is_control_or_direction(it) && it != '\n' && it != '\t';
    if !text.contains(is_escaped) {
        return Cow::Borrowed(text);
    }
    let escape = |it: char| match is_escaped(it) {
        true => format!("\\u{:04x}", u32::from(it)),
        false => it.to_string(),
    };
    Cow::Owned(text.chars().map(escape).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaped_json_is_plain_and_means_the_same() {
        let name = "é\u{9b}\u{7f}\u{202e}\u{2066}\\\u{2028}日\u{200d}";
        let json = serde_json::to_string(name).unwrap();
        let escaped = escape_controls(&json);
        assert!(!escaped.contains(is_control_or_direction), "{escaped:?}");
        assert_eq!(serde_json::from_str::<String>(&escaped).unwrap(), name);
        assert_eq!(escape_controls("a\tb\n\x1b[J\r"), "a\tb\n\\u001b[J\\u000d");
    }
}
