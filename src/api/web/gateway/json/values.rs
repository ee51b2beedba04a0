//! Splits a body into consecutive JSON values as it arrives. Each byte is scanned once.

use bytes::{Buf as _, Bytes, BytesMut};

#[derive(Debug, Default)]
pub(crate) struct ValueSplitter {
    text: BytesMut,
    /// How many bytes of `text` have been scanned.
    seen: usize,
    /// The number of unclosed brackets in the scanned bytes.
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl ValueSplitter {
    pub(crate) fn push(&mut self, text: &[u8]) {
        self.text.extend_from_slice(text);
    }

    /// The number of buffered bytes that have not been returned as a value yet.
    pub(crate) fn len(&self) -> usize {
        self.text.len()
    }

    /// Returns the next complete value. Text that does not begin with a bracket is invalid, and is
    /// returned at once so that the parser rejects it.
    pub(crate) fn next(&mut self) -> Option<Bytes> {
        if self.seen == 0 {
            let blank = self.text.len() - self.text.trim_ascii_start().len();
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
                    return Some(self.text.split_to(std::mem::take(&mut self.seen)).freeze());
                }
            }
        }
        None
    }

    /// Takes the incomplete value, if any, at the end of the body.
    pub(crate) fn rest(&mut self) -> Bytes {
        std::mem::take(self).text.freeze()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cut(pieces: &[&str]) -> (Vec<Bytes>, Bytes) {
        let (mut values, mut found) = (ValueSplitter::default(), Vec::new());
        for piece in pieces {
            values.push(piece.as_bytes());
            found.extend(std::iter::from_fn(|| values.next()));
        }
        (found, values.rest())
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
        assert_eq!(cut(&["", " \n "]), (vec![], Bytes::new()));
        assert_eq!(cut(&["]{}"]).0, ["]{}"]);
    }
}
