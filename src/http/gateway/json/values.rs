//! Splits a body into consecutive JSON values as it arrives. Each byte is scanned once.

use bytes::{Buf as _, Bytes, BytesMut};

#[derive(Debug, Default)]
pub(crate) struct ValueSplitter {
    text: BytesMut,
    /// How many bytes of `text` have been scanned.
    seen: usize,
    /// The number of open brackets at that position.
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl ValueSplitter {
    pub(crate) fn push(&mut self, text: &[u8]) {
        self.text.extend_from_slice(text);
    }

    /// Bytes of the value that is not complete yet.
    pub(crate) fn len(&self) -> usize {
        self.text.len()
    }

    /// The next complete value. Text that does not begin with a bracket is invalid, so it is
    /// returned at once for the parser to reject.
    pub(crate) fn next(&mut self) -> Option<Bytes> {
        if self.seen == 0 {
            let blank = self
                .text
                .iter()
                .take_while(|byte| byte.is_ascii_whitespace());
            let blank = blank.count();
            self.text.advance(blank);
            if !matches!(self.text.first()?, b'{' | b'[') {
                return Some(self.rest());
            }
        }
        while let Some(byte) = self.text.get(self.seen) {
            self.seen += 1;
            if self.is_escaped {
                self.is_escaped = false;
            } else if self.is_in_string {
                self.is_escaped = *byte == b'\\';
                self.is_in_string = *byte != b'"';
            } else {
                match byte {
                    b'"' => self.is_in_string = true,
                    b'{' | b'[' => self.depth += 1,
                    b'}' | b']' => self.depth -= 1,
                    _ => {}
                }
                if self.depth == 0 {
                    let value = self.text.split_to(self.seen).freeze();
                    self.seen = 0;
                    return Some(value);
                }
            }
        }
        None
    }

    /// Takes the incomplete value, if any, at the end of the body.
    pub(crate) fn rest(&mut self) -> Bytes {
        let text = std::mem::take(self).text;
        text.freeze()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cut(pieces: &[&str]) -> (Vec<String>, String) {
        let mut values = ValueSplitter::default();
        let mut found = Vec::new();
        let text = |value: Bytes| String::from_utf8(value.to_vec()).unwrap();
        for piece in pieces {
            values.push(piece.as_bytes());
            while let Some(value) = values.next() {
                found.push(text(value));
            }
        }
        (found, text(values.rest()))
    }

    #[test]
    fn chunk_boundaries_do_not_matter() {
        let body = r#" {"a":"}\"{"} {"b":[{},{"c":"\\"}]}
            {}[1]{"cut": "#;
        let expected = [r#"{"a":"}\"{"}"#, r#"{"b":[{},{"c":"\\"}]}"#, "{}", "[1]"];
        for at in 0..=body.len() {
            let (found, rest) = cut(&[&body[..at], &body[at..]]);
            assert_eq!(found, expected);
            assert_eq!(rest, r#"{"cut": "#);
        }
        let bytes: Vec<&str> = body.split("").collect();
        assert_eq!(cut(&bytes).0, expected);
        assert_eq!(cut(&["", " \n "]), (vec![], String::new()));
        assert_eq!(cut(&["]{}"]).0, ["]{}"]);
    }
}
