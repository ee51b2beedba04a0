//! Strings, integers and bytes, in every spelling that Go's `protojson` accepts.

use std::borrow::Cow;

use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use base64::{Engine as _, alphabet};

use super::tokens::is_number;

/// Accepts any base64 padding, because [`bytes()`] checks the padding itself.
const LENIENT: GeneralPurposeConfig = GeneralPurposeConfig::new()
    .with_decode_allow_trailing_bits(true)
    .with_decode_padding_mode(DecodePaddingMode::Indifferent);
static STANDARD: GeneralPurpose = GeneralPurpose::new(&alphabet::STANDARD, LENIENT);
static URL_SAFE: GeneralPurpose = GeneralPurpose::new(&alphabet::URL_SAFE, LENIENT);

/// Unquotes and unescapes a string token.
pub(super) fn string(token: &[u8]) -> Result<Cow<'_, str>, &'static str> {
    let token = str::from_utf8(token).map_err(|_| "invalid UTF-8 in string")?;
    if !token.contains('\\') {
        return Ok(token[1..token.len() - 1].into());
    }
    // The lexer has checked the syntax, so only an unpaired surrogate can fail here.
    serde_json::from_str(token).map_err(|_| "invalid escape code in string")
}

/// Parses a JSON number whose exact value is an integer that fits `T`: `10`, `1e1`, `10.0`.
pub(super) fn integer<T: TryFrom<i128>>(text: &[u8]) -> Option<T> {
    let text = str::from_utf8(text).ok().filter(|_| is_number(text))?;
    if let Ok(plain) = text.parse::<i128>() {
        return plain.try_into().ok();
    }
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = [whole, fraction].concat();
    let significant = digits.trim_end_matches('0');
    if matches!(significant, "" | "-") {
        return 0.try_into().ok();
    }
    let point = whole.len().checked_add_signed(exponent.parse().ok()?)?;
    let zeros = point.checked_sub(significant.len())?.try_into().ok()?;
    let value = 10_i128
        .checked_pow(zeros)?
        .checked_mul(significant.parse().ok()?)?;
    value.try_into().ok()
}

/// Decodes standard or URL-safe base64, either fully padded or unpadded. As in Go, line
/// breaks are skipped, and padding is expected if the text's length (line breaks included) is
/// a multiple of four.
pub(super) fn bytes(text: &str) -> Option<Vec<u8>> {
    let expects_padding = text.len().is_multiple_of(4);
    let mut text = Cow::from(text);
    if text.contains('\n') || text.contains('\r') {
        text = text.replace(['\n', '\r'], "").into();
    }
    let is_well_padded = if expects_padding {
        text.len().is_multiple_of(4)
    } else {
        !text.ends_with('=')
    };
    if !is_well_padded {
        return None;
    }
    STANDARD
        .decode(&*text)
        .or_else(|_| URL_SAFE.decode(&*text))
        .ok()
}
