// Converts between bytes and text without losing anything.
//
// Keys and values may contain arbitrary bytes. A byte that is not part of valid UTF-8 is decoded to
// a lone surrogate, U+DC80 to U+DCFF, so that it can be told apart from real characters.

/** Matches invalid bytes and invisible or text-reordering characters, except tab and newline. */
export const UNPRINTABLE = /((?:(?![\t\n])[\p{Cc}\p{Cf}\p{Cs}\p{Zl}\p{Zp}])+)/gu;

/** A UTF-8 sequence of the right length, or any other byte outside ASCII. */
const SEQUENCE = /[\xc2-\xdf][\x80-\xbf]|[\xe0-\xef][\x80-\xbf]{2}|[\xf0-\xf4][\x80-\xbf]{3}|[\x80-\xff]/g;
const INVALID_BASE = 0xdc00;
const decoder = new TextDecoder("utf-8", { ignoreBOM: true });
const encoder = new TextEncoder();

/** @param {Bytes} bytes */
export function toArray(bytes) {
  return new Uint8Array(bytes.length).map((_, index) => bytes.charCodeAt(index));
}

/** @param {Bytes} bytes */
export function decode(bytes) {
  return bytes.replace(SEQUENCE, (sequence) => {
    const text = sequence.length > 1 ? decoder.decode(toArray(sequence)) : "";
    if ([...text].length === 1) return text;
    return sequence.replace(/./g, (byte) => String.fromCharCode(INVALID_BASE + byte.charCodeAt(0)));
  });
}

/**
 * The inverse of `decode`.
 * @param {string} text @returns {Bytes}
 */
export function encode(text) {
  return text.replace(/\P{ASCII}/gu, (character) => {
    const isInvalidByte = character >= "\udc80" && character <= "\udcff";
    const codes = isInvalidByte ? [character.charCodeAt(0) - INVALID_BASE] : encoder.encode(character);
    return String.fromCharCode(...codes);
  });
}

/** @param {Bytes} byte */
export const hex = (byte) => byte.charCodeAt(0).toString(16).padStart(2, "0");

/**
 * Writes every byte of a decoded text as `\xNN`.
 * @param {string} text
 */
export const hexEscapes = (text) => encode(text).replace(/./gs, (byte) => `\\x${hex(byte)}`);

/** @param {Bytes} bytes */
export const isPrintable = (bytes) => decode(bytes).search(UNPRINTABLE) < 0;

/**
 * Converts bytes to editable text: unprintable bytes become `\xNN`, and backslashes are doubled.
 * @param {Bytes} bytes
 */
export const escapeText = (bytes) => decode(bytes).replaceAll("\\", "\\\\").replace(UNPRINTABLE, hexEscapes);

/**
 * Like `escapeText`, but on one line.
 * @param {Bytes} bytes
 */
export const escapeLine = (bytes) => escapeText(bytes).replace(/[\t\n]/g, hexEscapes);

/**
 * The inverse of `escapeText` and `escapeLine`. A backslash that starts no escape is kept as is.
 * @param {string} text @returns {Bytes}
 */
export function parseEscaped(text) {
  return encode(text).replace(/\\\\|\\x([\da-fA-F]{2})/g, (_, digits) =>
    digits ? String.fromCharCode(Number.parseInt(digits, 16)) : "\\",
  );
}

/**
 * The fields of a request for all keys with this prefix.
 * @param {Bytes} prefix
 */
export function prefixRange(prefix) {
  const stem = prefix.replace(/\xff+$/, "");
  const end = stem && stem.slice(0, -1) + String.fromCharCode(stem.charCodeAt(stem.length - 1) + 1);
  return { key: btoa(prefix || "\0"), range_end: btoa(end || "\0") };
}

/**
 * The key up to and including its last slash.
 * @param {Bytes} key
 */
export const folderOf = (key) => key.slice(0, key.lastIndexOf("/") + 1);
