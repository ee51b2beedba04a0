//! Splits JSON text into tokens and tracks their positions.
//!
//! The lexer checks the grammar (RFC 8259) without recursion. Its error messages match Go's
//! `encoding/json`, because that is the first parser to see a request body in etcd.

use thiserror::Error;

/// The maximum nesting depth, the same as in Go.
const MAX_DEPTH: usize = 10_000;

#[derive(Debug, Error)]
pub(crate) enum SyntaxError {
    #[error("unexpected EOF")]
    End,
    /// The unexpected byte, and a description of what was being parsed.
    #[error("invalid character '{}' {}", escaped(*.0), .1)]
    Character(u8, String),
}

/// A byte as Go writes it between single quotes.
fn escaped(byte: u8) -> String {
    match byte {
        b'"' => "\"".to_owned(),
        0x07..=0x0d => format!("\\{}", char::from(b"abtnvfr"[usize::from(byte - 0x07)])),
        0x80..=0xa0 | 0xad => format!("\\u{byte:04x}"),
        0xa1.. => char::from(byte).to_string(),
        _ => byte.escape_ascii().to_string(),
    }
}

/// A bracket, a name or a scalar, as written. Commas and colons are not tokens.
#[derive(Debug, Clone, Copy)]
pub(super) struct Token<'a> {
    pub(super) text: &'a [u8],
    pub(super) offset: usize,
}

/// The kind of the last token, which decides what may follow.
#[derive(Clone, Copy)]
enum Last {
    Opening,
    Name,
    Value,
}

pub(super) struct Lexer<'a> {
    text: &'a [u8],
    offset: usize,
    /// A stack of the closing brackets that are still expected.
    open: Vec<u8>,
    last: Last,
}

impl<'a> Lexer<'a> {
    pub(super) fn new(text: &'a [u8]) -> Lexer<'a> {
        Lexer {
            text,
            offset: 0,
            open: Vec::new(),
            last: Last::Opening,
        }
    }

    pub(super) fn depth(&self) -> usize {
        self.open.len()
    }

    pub(super) fn next(&mut self) -> Result<Token<'a>, SyntaxError> {
        self.skip_space();
        let closing = self.open.last().copied();
        let is_in_object = closing == Some(b'}');
        let last = self.last;
        match last {
            Last::Name => self.expect(b":", "after object key")?,
            _ if self.accept(closing.as_slice()) => {
                self.open.pop();
                self.last = Last::Value;
                return Ok(self.token_from(self.offset - 1));
            }
            Last::Opening => {}
            Last::Value if is_in_object => self.expect(b",", "after object key:value pair")?,
            Last::Value => self.expect(b",", "after array element")?,
        }
        self.skip_space();
        let start = self.offset;
        if is_in_object && !matches!(last, Last::Name) {
            self.last = Last::Name;
            self.string()?;
        } else {
            self.last = Last::Value;
            self.value()?;
        }
        Ok(self.token_from(start))
    }

    fn value(&mut self) -> Result<(), SyntaxError> {
        match self.peek() {
            Some(b'{') => self.opening(b'}'),
            Some(b'[') => self.opening(b']'),
            Some(b'"') => self.string(),
            Some(b'-' | b'0'..=b'9') => self.number(),
            Some(b't') => self.literal("true"),
            Some(b'f') => self.literal("false"),
            Some(b'n') => self.literal("null"),
            _ => Err(self.error("looking for beginning of value")),
        }
    }

    fn opening(&mut self, closing: u8) -> Result<(), SyntaxError> {
        if self.depth() == MAX_DEPTH {
            return Err(self.error("exceeded max depth"));
        }
        self.offset += 1;
        self.open.push(closing);
        self.last = Last::Opening;
        Ok(())
    }

    fn string(&mut self) -> Result<(), SyntaxError> {
        self.expect(b"\"", "looking for beginning of object key string")?;
        loop {
            self.skip_plain_text();
            if self.accept(b"\"") {
                return Ok(());
            }
            self.expect(b"\\", "in string literal")?;
            if self.accept(b"u") {
                for _ in 0..4 {
                    self.expect(
                        b"0123456789abcdefABCDEF",
                        "in \\u hexadecimal character escape",
                    )?;
                }
            } else {
                self.expect(b"\"\\/bfnrt", "in string escape code")?;
            }
        }
    }

    fn number(&mut self) -> Result<(), SyntaxError> {
        self.accept(b"-");
        if !self.accept(b"0") {
            self.digits("in numeric literal")?;
        }
        if self.accept(b".") {
            self.digits("after decimal point in numeric literal")?;
        }
        if self.accept(b"eE") {
            self.accept(b"+-");
            self.digits("in exponent of numeric literal")?;
        }
        Ok(())
    }

    fn digits(&mut self, place: &str) -> Result<(), SyntaxError> {
        self.expect(b"0123456789", place)?;
        self.skip_while(|byte| byte.is_ascii_digit());
        Ok(())
    }

    fn literal(&mut self, word: &str) -> Result<(), SyntaxError> {
        for letter in word.bytes() {
            if !self.accept(&[letter]) {
                let letter = char::from(letter);
                return Err(self.error(&format!("in literal {word} (expecting '{letter}')")));
            }
        }
        Ok(())
    }

    /// Skips ordinary characters in a string. Long strings make up most of a body, so this tests
    /// whole blocks without branching, which lets the compiler use vector instructions.
    fn skip_plain_text(&mut self) {
        const BLOCK_BYTES: usize = 32;
        let is_plain = |byte| (byte >= b' ') & (byte != b'"') & (byte != b'\\');
        let (blocks, _) = self.text[self.offset..].as_chunks::<BLOCK_BYTES>();
        let plain = blocks
            .iter()
            .take_while(|block| block.iter().fold(true, |all, byte| all & is_plain(*byte)));
        self.offset += BLOCK_BYTES * plain.count();
        self.skip_while(is_plain);
    }

    fn skip_space(&mut self) {
        self.skip_while(|byte| matches!(byte, b' ' | b'\t' | b'\r' | b'\n'));
    }

    fn skip_while(&mut self, is_skipped: impl Fn(u8) -> bool) {
        let rest = self.text[self.offset..].iter();
        self.offset += rest.take_while(|byte| is_skipped(**byte)).count();
    }

    fn accept(&mut self, bytes: &[u8]) -> bool {
        let is_found = self.peek().is_some_and(|byte| bytes.contains(&byte));
        self.offset += usize::from(is_found);
        is_found
    }

    fn expect(&mut self, bytes: &[u8], place: &str) -> Result<(), SyntaxError> {
        let accepted = self.accept(bytes).then_some(());
        accepted.ok_or_else(|| self.error(place))
    }

    fn peek(&self) -> Option<u8> {
        self.text.get(self.offset).copied()
    }

    fn token_from(&self, offset: usize) -> Token<'a> {
        Token {
            text: &self.text[offset..self.offset],
            offset,
        }
    }

    fn error(&self, place: &str) -> SyntaxError {
        match self.peek() {
            Some(byte) => SyntaxError::Character(byte, place.to_owned()),
            None => SyntaxError::End,
        }
    }
}

pub(super) fn is_number(text: &[u8]) -> bool {
    let mut tokens = Lexer::new(text);
    tokens.number().is_ok() && tokens.peek().is_none()
}
