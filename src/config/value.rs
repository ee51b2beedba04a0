//! The types of option values, and how they are parsed from text.
//!
//! The syntax follows Go's `flag`, `strconv` and `time` packages, so existing flags keep working.
//! It also takes what people type and Go refuses, such as `128MiB`, `7d` and `yes`. The tools read
//! their sizes, durations and booleans with the same functions.

use std::fmt;
use std::time::Duration;

use bytesize::ByteSize;

use crate::net::Url;

/// The type of a flag's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FlagKind {
    Text,
    Bool,
    Uint,
    Uint32,
    Int,
    /// A `Uint` that counts bytes, and may have a unit.
    Size,
    /// The same for an `Int`.
    SignedSize,
    /// A `Uint` that counts milliseconds, and may be written as a duration.
    Milliseconds,
    Duration,
    Urls,
    List,
    Choice(&'static [&'static str]),
    /// An obsolete flag that needs no value and has no effect.
    Switch,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum FlagValue {
    Text(String),
    Bool(bool),
    Uint(u64),
    Int(i64),
    Duration(Duration),
    Urls(Vec<Url>),
    List(Vec<String>),
}

/// Links a Rust type to the kind of option value that it represents.
pub(super) trait Typed: Sized {
    const KIND: FlagKind;

    /// Returns `None` for a value of another kind.
    fn take(value: FlagValue) -> Option<Self>;
}

/// Implements [`Typed`] for each kind of value.
macro_rules! typed {
    ($($kind:ident: $type:ty = $value:ident;)*) => {
        $(impl Typed for $type {
            const KIND: FlagKind = FlagKind::$kind;

            fn take(value: FlagValue) -> Option<$type> {
                match value {
                    FlagValue::$value(value) => value.try_into().ok(),
                    _ => None,
                }
            }
        })*
    };
}

typed! {
    Text: String = Text;
    Bool: bool = Bool;
    Uint: u64 = Uint;
    Uint32: u32 = Uint;
    Int: i64 = Int;
    Duration: Duration = Duration;
    Urls: Vec<Url> = Urls;
    List: Vec<String> = List;
}

/// Formats the value as on a command line.
impl fmt::Display for FlagValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FlagValue::Text(text) => f.write_str(text),
            FlagValue::Bool(is_on) => write!(f, "{is_on}"),
            FlagValue::Uint(number) => write!(f, "{number}"),
            FlagValue::Int(number) => write!(f, "{number}"),
            FlagValue::Duration(duration) => write!(f, "{duration:?}"),
            FlagValue::Urls(urls) => {
                let urls: Vec<&str> = urls.iter().map(Url::as_str).collect();
                f.write_str(&urls.join(","))
            }
            FlagValue::List(items) => f.write_str(&items.join(",")),
        }
    }
}

impl FlagKind {
    /// Whether the flag can be given without a value. Such a flag accepts a value only after `=`.
    pub(super) fn is_switch(self) -> bool {
        matches!(self, FlagKind::Bool | FlagKind::Switch)
    }

    /// Parses a value from the command line or an environment variable.
    pub(super) fn parse(self, text: &str) -> Result<FlagValue, String> {
        match self {
            FlagKind::Text => Ok(FlagValue::Text(text.to_owned())),
            FlagKind::Bool => parse_bool(text).map(FlagValue::Bool),
            FlagKind::Uint => Ok(FlagValue::Uint(parse_uint(text)?)),
            FlagKind::Uint32 => match u32::try_from(parse_uint(text)?) {
                Ok(number) => Ok(FlagValue::Uint(number.into())),
                Err(_) => Err("larger than 4294967295".to_owned()),
            },
            FlagKind::Int => parse_int(text).map(FlagValue::Int),
            FlagKind::Size => Ok(FlagValue::Uint(match parse_uint(text) {
                Ok(bytes) => bytes,
                Err(_) => parse_size(text)?.unsigned_abs(),
            })),
            FlagKind::SignedSize => Ok(FlagValue::Int(
                parse_int(text).or_else(|_| parse_size(text))?,
            )),
            FlagKind::Milliseconds => Ok(FlagValue::Uint(match parse_uint(text) {
                Ok(milliseconds) => milliseconds,
                Err(_) => parse_duration(text)?.as_millis() as u64,
            })),
            FlagKind::Duration => parse_duration(text).map(FlagValue::Duration),
            FlagKind::Urls => parse_urls(text).map(FlagValue::Urls),
            FlagKind::List => Ok(FlagValue::List(split_list(text))),
            FlagKind::Choice(choices) if choices.contains(&text) => {
                Ok(FlagValue::Text(text.to_owned()))
            }
            FlagKind::Choice(choices) => Err(format!(
                "invalid value {text:?}, must be one of: {}",
                choices.join(", ")
            )),
            // The value is ignored.
            FlagKind::Switch => Ok(FlagValue::Bool(true)),
        }
    }
}

pub(crate) fn parse_bool(text: &str) -> Result<bool, String> {
    match &*text.trim().to_ascii_lowercase() {
        "1" | "t" | "true" | "y" | "yes" | "on" => Ok(true),
        "0" | "f" | "false" | "n" | "no" | "off" => Ok(false),
        _ => Err("not a boolean (such as true, false, yes, no, 1 or 0)".to_owned()),
    }
}

/// Parses a number of bytes, which may have a unit. `MB` and `M` are 10^6, `MiB` and `Mi` are 2^20.
pub(crate) fn parse_size(text: &str) -> Result<i64, String> {
    let bytes = text.trim().parse().ok();
    let bytes = bytes.and_then(|ByteSize(bytes)| i64::try_from(bytes).ok());
    bytes.ok_or_else(|| "not a size (such as 4096, 500MB or 2GiB)".to_owned())
}

/// Parses an integer in Go's notation: decimal, or with the prefix 0x, 0o, 0b or 0. Single
/// underscores are allowed between digits and after the prefix.
pub(super) fn parse_uint(text: &str) -> Result<u64, String> {
    let (digits, radix) = match text.as_bytes() {
        [b'0', b'x' | b'X', ..] => (&text[2..], 16),
        [b'0', b'o' | b'O', ..] => (&text[2..], 8),
        [b'0', b'b' | b'B', ..] => (&text[2..], 2),
        [b'0', _, ..] => (&text[1..], 8),
        _ => (text, 10),
    };
    let is_grouped = !text.starts_with('_') && !text.ends_with('_') && !text.contains("__");
    // from_str_radix accepts a plus sign, but Go does not.
    match u64::from_str_radix(&digits.replace('_', ""), radix) {
        Ok(number) if is_grouped && !digits.starts_with('+') => Ok(number),
        _ => Err("not an unsigned integer".to_owned()),
    }
}

fn parse_int(text: &str) -> Result<i64, String> {
    let sign = if text.starts_with('-') { -1 } else { 1 };
    let magnitude = parse_uint(text.strip_prefix(['-', '+']).unwrap_or(text)).ok();
    let number = magnitude.and_then(|number| i64::try_from(sign * i128::from(number)).ok());
    number.ok_or_else(|| "not an integer".to_owned())
}

/// Parses a duration in Go's notation, such as `1h30m`, `1.5s` or `0`, or one such as `7d` or
/// `10 minutes`. A negative duration becomes zero, since no option distinguishes it from zero.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    let invalid = || format!("{text:?} is not a duration (such as 100ms, 5s or 1h30m)");
    let text = text.trim();
    let mut rest = text.strip_prefix(['-', '+']).unwrap_or(text);
    if rest == "0" {
        return Ok(Duration::ZERO);
    }
    if rest.is_empty() {
        return Err(invalid());
    }
    let is_numeric = |c: char| c == '.' || c.is_ascii_digit();
    let mut nanos: i64 = 0;
    while !rest.is_empty() {
        let (number, after) = rest.split_at(rest.find(|c| !is_numeric(c)).ok_or_else(invalid)?);
        let (unit, after) = after.split_at(after.find(is_numeric).unwrap_or(after.len()));
        let sum = part_nanos(number, unit.trim()).and_then(|part| nanos.checked_add(part));
        (nanos, rest) = (sum.ok_or_else(invalid)?, after);
    }
    let nanos = if text.starts_with('-') { 0 } else { nanos };
    Ok(Duration::from_nanos(nanos as u64))
}

/// Converts one number with its unit to nanoseconds. Uses integers to avoid rounding errors.
fn part_nanos(number: &str, unit: &str) -> Option<i64> {
    let unit_nanos: i128 = match unit {
        "ns" => 1,
        "us" | "\u{b5}s" | "\u{3bc}s" => 1_000,
        "ms" => 1_000_000,
        "s" | "sec" | "secs" | "second" | "seconds" => 1_000_000_000,
        "m" | "min" | "mins" | "minute" | "minutes" => 60_000_000_000,
        "h" | "hr" | "hrs" | "hour" | "hours" => 3_600_000_000_000,
        "d" | "day" | "days" => 86_400_000_000_000,
        "w" | "week" | "weeks" => 604_800_000_000_000,
        _ => return None,
    };
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if fraction.contains('.') {
        return None;
    }
    // Digits after the 18th amount to less than a nanosecond, even if the unit is hours.
    let fraction = &fraction[..fraction.len().min(18)];
    let scale = 10_i128.pow(fraction.len() as u32);
    let scaled: i128 = format!("{whole}{fraction}").parse().ok()?;
    (scaled.checked_mul(unit_nanos)? / scale).try_into().ok()
}

/// Parses a possibly empty list of URLs, then sorts and deduplicates it.
fn parse_urls(text: &str) -> Result<Vec<Url>, String> {
    let mut urls = split_list(text)
        .iter()
        .map(|item| item.parse::<Url>().map_err(|error| error.to_string()))
        .collect::<Result<Vec<Url>, String>>()?;
    urls.sort();
    urls.dedup();
    Ok(urls)
}

/// Splits at commas, trims whitespace and drops empty items.
pub(super) fn split_list(text: &str) -> Vec<String> {
    text.split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty())
        .map(str::to_owned)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_as_go_reads_them() {
        for (text, expected) in [
            ("0", Some(0)),
            ("0s", Some(0)),
            ("-0", Some(0)),
            ("5ns", Some(5)),
            ("7us", Some(7_000)),
            ("7\u{b5}s", Some(7_000)),
            ("7\u{3bc}s", Some(7_000)),
            ("100ms", Some(100_000_000)),
            ("5s", Some(5_000_000_000)),
            ("+5s", Some(5_000_000_000)),
            ("-5s", Some(0)),
            ("1h30m", Some(5_400_000_000_000)),
            ("1m0.5s", Some(60_500_000_000)),
            (".5s", Some(500_000_000)),
            ("1.s", Some(1_000_000_000)),
            // Go rounds this up by one nanosecond.
            ("0.3333333333333333333h", Some(1_199_999_999_999)),
            ("2540400h", Some(9_145_440_000_000_000_000)),
            ("2600000h", None),
            ("99999999999999999999999999h", None),
            ("", None),
            ("-", None),
            ("5", None),
            ("1 2s", None),
            ("s", None),
            (".s", None),
            ("1.2.3s", None),
            ("5M", None),
            ("1h5", None),
        ] {
            let expected = expected.map(Duration::from_nanos);
            assert_eq!(parse_duration(text).ok(), expected, "{text:?}");
        }
    }

    #[test]
    fn values_are_also_read_as_people_type_them() {
        for (kind, texts) in [
            (
                FlagKind::Duration,
                ["36h", "1.5d", "1 day 12 hours", " 36 h\r"],
            ),
            (FlagKind::Size, ["134217728", "128MiB", "128 mib", "128Mi"]),
            (
                FlagKind::Milliseconds,
                ["1500", "1500ms", "1.5s", "1s 500ms"],
            ),
            (FlagKind::Size, ["8", "010", "0x8", "8 B"]),
            (
                FlagKind::SignedSize,
                ["2_000_000_000", "2 GB", "2G", "2.0gb"],
            ),
            (FlagKind::Bool, ["true", "Yes", "ON", "1\r"]),
        ] {
            let expected = Ok(kind.parse(texts[0]).unwrap());
            for text in texts {
                assert_eq!(kind.parse(text), expected, "{text:?}");
            }
        }
        assert_eq!(FlagKind::SignedSize.parse("-1"), Ok(FlagValue::Int(-1)));
        for text in ["", "-1", "GB", "1.5", "2 GX", "1,5GB", "99999999PB"] {
            assert!(FlagKind::Size.parse(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn integers_are_read_as_go_reads_them() {
        for (text, expected) in [
            ("10", Some(10)),
            ("0", Some(0)),
            ("0x10", Some(16)),
            ("010", Some(8)),
            ("0o17", Some(15)),
            ("0b11", Some(3)),
            ("8_589_934_592", Some(8_589_934_592)),
            ("0x_ff_ff", Some(0xffff)),
            ("0_17", Some(15)),
            ("_1", None),
            ("1_", None),
            ("1__0", None),
            ("0x_", None),
            ("18446744073709551615", Some(u64::MAX)),
            ("18446744073709551616", None),
            ("-1", None),
            ("+1", None),
            ("", None),
            ("1.5", None),
        ] {
            assert_eq!(parse_uint(text).ok(), expected, "{text:?}");
        }
        assert_eq!(parse_int("-1"), Ok(-1));
        assert_eq!(parse_int("-9223372036854775808"), Ok(i64::MIN));
        assert!(parse_int("9223372036854775808").is_err());
        assert!(FlagKind::Uint32.parse("4294967296").is_err());
    }

    #[test]
    fn url_lists_are_sorted_sets() {
        let urls = FlagKind::Urls.parse("http://b:2, http://a:1,http://b:2");
        assert_eq!(urls.unwrap().to_string(), "http://a:1,http://b:2");
        assert_eq!(FlagKind::Urls.parse(""), Ok(FlagValue::Urls(Vec::new())));
        assert!(FlagKind::Urls.parse("a:1").is_err());
    }
}
