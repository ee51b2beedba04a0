//! Splits a script line into words, and words into arguments and options. Also formats bytes as
//! a word, so that output can be pasted into a script.

use anyhow::{Context as _, Result, anyhow, bail};
use bytes::Bytes;

/// Longer values are abbreviated. They occur only in tests of limits, where they are megabytes
/// long.
const LONGEST_SHOWN_BYTES: usize = 64;

#[derive(Clone, Debug, Default)]
pub(crate) struct Word {
    pub(crate) bytes: Bytes,
    /// A quoted word is never an option.
    pub(crate) is_quoted: bool,
}

impl Word {
    pub(crate) fn text(&self) -> Result<&str> {
        Ok(std::str::from_utf8(&self.bytes)?)
    }

    pub(crate) fn number(&self) -> Result<i64> {
        Ok(self.text()?.parse()?)
    }
}

pub(crate) fn split(line: &str) -> Result<Vec<Word>> {
    let mut words = Vec::new();
    let mut rest = line.trim().chars().peekable();
    while let Some(&first) = rest.peek() {
        if first == ' ' {
            rest.next();
            continue;
        }
        let (mut bytes, mut is_quoted, mut inside) = (Vec::new(), false, false);
        while let Some(c) = rest.next() {
            match c {
                ' ' if !inside => break,
                '"' => {
                    is_quoted |= bytes.is_empty();
                    inside = !inside;
                }
                '\\' => bytes.push(escaped(&mut rest).context("unknown escape")?),
                _ => bytes.extend(c.to_string().bytes()),
            }
        }
        if inside {
            bail!("a quote is not closed");
        }
        words.push(Word {
            bytes: if is_quoted {
                bytes.into()
            } else {
                repeated(bytes)
            },
            is_quoted,
        });
    }
    Ok(words)
}

fn escaped(rest: &mut impl Iterator<Item = char>) -> Option<u8> {
    Some(match rest.next()? {
        '0' => 0,
        'n' => b'\n',
        't' => b'\t',
        '\\' => b'\\',
        '"' => b'"',
        'x' => (rest.next()?.to_digit(16)? * 16 + rest.next()?.to_digit(16)?) as u8,
        _ => return None,
    })
}

/// Expands `x*3` to `xxx`.
fn repeated(bytes: Vec<u8>) -> Bytes {
    let Some(star) = bytes.iter().rposition(|&b| b == b'*') else {
        return bytes.into();
    };
    let times = std::str::from_utf8(&bytes[star + 1..])
        .ok()
        .and_then(|t| t.parse::<usize>().ok());
    match times {
        Some(times) if star > 0 => bytes[..star].repeat(times).into(),
        _ => bytes.into(),
    }
}

/// Formats bytes as a word of a script.
pub(crate) fn shown(bytes: &[u8]) -> String {
    if bytes.len() > LONGEST_SHOWN_BYTES {
        return if bytes.iter().all(|&b| b == bytes[0]) && bytes[0].is_ascii_alphanumeric() {
            format!("{}*{}", char::from(bytes[0]), bytes.len())
        } else {
            format!(
                "<{} bytes, crc32c {:08x}>",
                bytes.len(),
                crc32c::crc32c(bytes)
            )
        };
    }
    let is_bare = |b: &u8| b.is_ascii_graphic() && !matches!(b, b'"' | b'\\' | b'=' | b'*');
    if !bytes.is_empty() && bytes.iter().all(is_bare) {
        return String::from_utf8_lossy(bytes).into_owned();
    }
    let mut text = String::from("\"");
    for &b in bytes {
        match b {
            b'\n' => text.push_str("\\n"),
            b'"' => text.push_str("\\\""),
            b'\\' => text.push_str("\\\\"),
            b' ' => text.push(' '),
            b if b.is_ascii_graphic() => text.push(char::from(b)),
            b => text.push_str(&format!("\\x{b:02x}")),
        }
    }
    text.push('"');
    text
}

/// A command's positional arguments and named options. An unused option is an error, which
/// catches typos.
pub(crate) struct Arguments {
    plain: std::vec::IntoIter<Word>,
    options: Vec<(String, Option<Word>)>,
}

impl Arguments {
    /// `names` are the command's options. An unquoted word is an option if it has the form `name`
    /// or `name=value` with one of these names. Every other word is an argument.
    pub(crate) fn new(words: &[Word], names: &[&str]) -> Arguments {
        let (mut plain, mut options) = (Vec::new(), Vec::new());
        for word in words {
            match option(word, names) {
                Some(option) => options.push(option),
                None => plain.push(word.clone()),
            }
        }
        Arguments {
            plain: plain.into_iter(),
            options,
        }
    }

    pub(crate) fn next(&mut self) -> Option<Word> {
        self.plain.next()
    }

    pub(crate) fn need(&mut self) -> Result<Word> {
        self.next().context("an argument is missing")
    }

    pub(crate) fn text(&mut self) -> Result<String> {
        Ok(self.need()?.text()?.to_owned())
    }

    /// Takes the next argument. Returns empty bytes if there is none.
    pub(crate) fn bytes(&mut self) -> Bytes {
        self.next().map(|word| word.bytes).unwrap_or_default()
    }

    /// Takes the next value of the option `name`, which may be repeated.
    pub(crate) fn option(&mut self, name: &str) -> Option<Option<Word>> {
        let at = self.options.iter().position(|(given, _)| given == name)?;
        Some(self.options.remove(at).1)
    }

    pub(crate) fn flag(&mut self, name: &str) -> bool {
        self.option(name).is_some()
    }

    pub(crate) fn value(&mut self, name: &str) -> Result<Option<Word>> {
        match self.option(name) {
            None => Ok(None),
            Some(Some(word)) => Ok(Some(word)),
            Some(None) => bail!("{name} needs a value"),
        }
    }

    /// The number given for the option `name`. The default is 0, as in protobuf.
    pub(crate) fn number(&mut self, name: &str) -> Result<i64> {
        self.value(name)?.map_or(Ok(0), |word| word.number())
    }

    /// Parses an enum option. If its value is listed in `values`, returns the index in that list. A
    /// numeric value is returned unchanged.
    pub(crate) fn choice(&mut self, name: &str, values: &[&str]) -> Result<i32> {
        match self.value(name)? {
            None => Ok(0),
            Some(word) => choice(word.text()?, values),
        }
    }

    pub(crate) fn done(mut self) -> Result<()> {
        match (self.plain.next(), self.options.first()) {
            (Some(word), _) => bail!("one word too many: {}", shown(&word.bytes)),
            (None, Some((name, _))) => bail!("option not understood here: {name}"),
            (None, None) => Ok(()),
        }
    }
}

pub(crate) fn choice(text: &str, values: &[&str]) -> Result<i32> {
    match values.iter().position(|value| *value == text) {
        Some(position) => Ok(i32::try_from(position).expect("enums are short")),
        None => text
            .parse()
            .map_err(|_| anyhow!("{text}: give one of {values:?} or a number")),
    }
}

/// The inverse of [`choice`].
pub(crate) fn name_of(number: i32, values: &[&str]) -> String {
    let name = values.get(number as usize);
    name.map_or(number.to_string(), ToString::to_string)
}

fn option(word: &Word, names: &[&str]) -> Option<(String, Option<Word>)> {
    if word.is_quoted {
        return None;
    }
    let (name, value) = match word.bytes.iter().position(|&b| b == b'=') {
        Some(at) => (&word.bytes[..at], Some(word.bytes.slice(at + 1..))),
        None => (&word.bytes[..], None),
    };
    let name = names.iter().find(|known| known.as_bytes() == name)?;
    let value = value.map(|bytes| Word {
        bytes,
        is_quoted: false,
    });
    Some(((*name).to_owned(), value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_bytes() {
        let words =
            split(r#"put a\x00\xff "" "two words" x*3 "x*3" a"b c"d"#).expect("a good line");
        let bytes: Vec<&[u8]> = words.iter().map(|word| &word.bytes[..]).collect();
        let expected: [&[u8]; 7] = [
            b"put",
            b"a\0\xff",
            b"",
            b"two words",
            b"xxx",
            b"x*3",
            b"ab cd",
        ];
        assert_eq!(bytes, expected);
        assert!(split("\"open").is_err());
        assert!(split("\\q").is_err());
    }

    #[test]
    fn printed_words_parse_back() {
        for bytes in [
            &b"a"[..],
            b"",
            b"a b",
            b"\0\xff\"\\",
            b"a=b",
            b"x*3",
            &[b'x'; 1000],
        ] {
            let words = split(&shown(bytes)).expect("a word");
            assert_eq!(words.len(), 1);
            assert_eq!(&words[0].bytes[..], bytes);
        }
    }

    #[test]
    fn an_unused_option_is_an_error() {
        let words = split("a limit=3 \"limit=4\" brief").expect("a good line");
        let mut given = Arguments::new(&words, &["limit", "brief"]);
        assert_eq!(given.bytes(), "a");
        assert_eq!(given.bytes(), "limit=4");
        assert_eq!(given.number("limit").expect("a number"), 3);
        assert!(given.done().is_err(), "brief was not used");
    }
}
