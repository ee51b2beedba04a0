//! Splits a transaction's line into words, and removes their quotes.
//!
//! As in etcdctl, double quotes allow the escapes of a Go string, and other quotes allow none. Quotes
//! within a word, as in `{"a":1}`, are part of it.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::str::Chars;

use super::error::TxnLineError;

/// Word processors and chat programs replace opening quotes with these.
pub(super) const CURLY_QUOTES: [char; 4] = ['“', '”', '„', '‘'];

const SPACES: [char; 2] = [' ', '\t'];

pub(super) fn split(mut line: &str) -> Result<Vec<OsString>, TxnLineError> {
    let mut words = Vec::new();
    while let Some(first) = line.chars().next() {
        let (word, rest) = match first {
            '"' | '\'' => unquote(first, &line[1..])?,
            _ if CURLY_QUOTES.contains(&first) => return Err(TxnLineError::Typographic(first)),
            _ => bare_word(line)?,
        };
        if !rest.is_empty() && !rest.starts_with(SPACES) {
            return Err(TxnLineError::QuoteWithinWord);
        }
        words.push(OsString::from_vec(word));
        line = rest.trim_start_matches(SPACES);
    }
    Ok(words)
}

/// Returns the text up to the next space, and the rest.
fn bare_word(text: &str) -> Result<(Vec<u8>, &str), TxnLineError> {
    let end = text.find(SPACES).unwrap_or(text.len());
    let (word, rest) = text.split_at(end);
    if let Some(space) = word.chars().find(|character| character.is_whitespace()) {
        return Err(TxnLineError::Typographic(space));
    }
    // Otherwise `del dir/"a b"` would delete a range. An apostrophe within a word is fine.
    let is_unpaired = |quote: char| word.matches(quote).count() % 2 == 1;
    if is_unpaired('"') || (is_unpaired('\'') && word.ends_with('\'')) {
        return Err(TxnLineError::QuoteWithinWord);
    }
    Ok((word.into(), rest))
}

/// `text` follows an opening `quote`. Returns the quoted bytes, and the text after the closing quote.
pub(super) fn unquote(quote: char, text: &str) -> Result<(Vec<u8>, &str), TxnLineError> {
    let mut bytes = Vec::new();
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        if character == quote {
            return Ok((bytes, characters.as_str()));
        }
        if character == '\\' && quote == '"' {
            let escaped = unescape(&mut characters).ok_or(TxnLineError::Escape)?;
            bytes.extend(escaped);
        } else {
            bytes.extend(character.encode_utf8(&mut [0; 4]).bytes());
        }
    }
    Err(TxnLineError::UnclosedQuote(quote))
}

/// Reads the escape that follows a backslash.
fn unescape(characters: &mut Chars<'_>) -> Option<Vec<u8>> {
    let byte = |code: u32| u8::try_from(code).ok().map(|byte| vec![byte]);
    let utf8 = |code: u32| char::from_u32(code).map(|character| character.to_string().into_bytes());
    match characters.next()? {
        'a' => byte(0x07),
        'b' => byte(0x08),
        't' => byte(0x09),
        'n' => byte(0x0a),
        'v' => byte(0x0b),
        'f' => byte(0x0c),
        'r' => byte(0x0d),
        literal @ ('\\' | '"') => byte(literal.into()),
        'x' => byte(number(characters, 2, 16)?),
        'u' => utf8(number(characters, 4, 16)?),
        'U' => utf8(number(characters, 8, 16)?),
        octal => byte(octal.to_digit(8)? * 0o100 + number(characters, 2, 8)?),
    }
}

fn number(characters: &mut Chars<'_>, digits: usize, radix: u32) -> Option<u32> {
    let mut number = 0;
    for _ in 0..digits {
        let digit = characters.next()?.to_digit(radix)?;
        number = number * radix + digit;
    }
    Some(number)
}
