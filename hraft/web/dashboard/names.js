// Helpers for key names. A name is an object: {key} if the key is valid UTF-8, and otherwise {key_base64}. This module also
// escapes stored text for display, so that different strings never look the same.

import { bytesIn } from './elements.js';

export const bytesOf = (base64) => Uint8Array.from(atob(base64), (character) => character.charCodeAt(0));
export const hex = (bytes) => Array.from(bytes, (byte) => byte.toString(16).padStart(2, '0')).join(' ');
const percent = (bytes) => Array.from(bytes, (byte) => `%${byte.toString(16).padStart(2, '0')}`).join('');

// `keyBytes` converts a name, {key} or {key_base64}, to bytes. `nameOf` converts bytes to a name.
export const keyBytes = (name) => (name.key === undefined ? bytesOf(name.key_base64) : new TextEncoder().encode(name.key));
export function nameOf(bytes) {
  try {
    return { key: new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(Uint8Array.from(bytes)) };
  } catch {
    return { key_base64: btoa(String.fromCharCode(...bytes)) };
  }
}

// Percent-encode each byte of a key for use in a query or path.
export const inQuery = (name) => (name.key === undefined ? percent(bytesOf(name.key_base64)) : encodeURIComponent(name.key));

// Matches characters that are invisible, or that change the order in which other characters are displayed. The ordinary space is
// excluded, because it is visible between other characters.
const HIDDEN = /(?! )[\p{C}\p{Z}\p{Default_Ignorable_Code_Point}]/gu;
// Matches backslashes that could be mistaken for the start of an escape sequence, and leading, trailing or repeated spaces, which
// a reader cannot count.
const AMBIGUOUS = /\\(?=[\\nrt]|x[\da-f]{2}|u[\da-f]{4}|U[\da-f]{8}|(?! )[\p{C}\p{Z}\p{Default_Ignorable_Code_Point}])|^ | $| (?= )/gu;
const ESCAPES = { '\\': '\\\\', '\n': '\\n', '\r': '\\r', '\t': '\\t' };

// Escape a character as `hraft ls` does.
function escaped(character) {
  const code = character.codePointAt(0).toString(16);
  if (code.length > 4) return `\\U${code.padStart(8, '0')}`;
  return ESCAPES[character] ?? (code.length > 2 ? `\\u${code.padStart(4, '0')}` : `\\x${code.padStart(2, '0')}`);
}

// Replace the invisible characters in a text with escape sequences.
export const visible = (text) => text.replace(HIDDEN, escaped);

// Return the escape sequence of each distinct invisible character in a text.
export const hiddenIn = (text) => [...new Set(text.match(HIDDEN))].map(escaped);

// Return whether this key name can be shown and edited in an input field: it must be text without invisible characters.
export const isTypable = (name) => name.key !== undefined && !hiddenIn(name.key).length;

export function shownKey(name) {
  if (name.key === undefined) return `(bytes) ${hex(bytesOf(name.key_base64))}`;
  const text = visible(name.key.replace(AMBIGUOUS, escaped));
  if (text === text.normalize()) return text;
  // The text is not in Unicode normal form. Escape the characters that cause this, because a letter followed by a combining
  // accent looks the same as the precomposed letter.
  return text.replace(/./gu, (one) => (/\p{M}/u.test(one) || one !== one.normalize() ? escaped(one) : one));
}

// Return who holds a lock. The locks of other clients than hraft's have at most a description.
export function holderName({ host, user, description }) {
  if (host) return `${visible(user)} on ${visible(host)}`;
  return visible(description) || 'unknown client';
}

// Return whether a holder has stored when it acquired its lock. A time after the year 9999 is not a date.
export const hasStart = ({ since_seconds: seconds }) => seconds > 0 && seconds < 253402300800;

// /v1/browse returns only the first 100 bytes of each value, with the size of the whole value.
const PREVIEW_BYTES = 100;
export const isCut = ({ value = '', value_bytes: size }) => new TextEncoder().encode(value).length < size;

// Shorten a whole record in the same way.
export function previewOf(record) {
  if (record.value === undefined) return { ...record, value_bytes: bytesOf(record.value_base64).length };
  const bytes = new TextEncoder().encode(record.value);
  // With `stream`, the decoder leaves out a character that the cut has split.
  const value = new TextDecoder('utf-8', { ignoreBOM: true }).decode(bytes.slice(0, PREVIEW_BYTES), { stream: true });
  return { ...record, value, value_bytes: bytes.length };
}

// Return the beginning of a value for a list.
export function beginningOf(entry) {
  const { value, value_base64: base64, value_bytes: size } = entry;
  if (!size) return '(empty)';
  if (value === undefined) return `(${bytesIn(size)}) ${hex(bytesOf(base64).slice(0, 16))}${size > 16 ? ' …' : ''}`;
  return `${visible(value)}${isCut(entry) ? '…' : ''}`;
}
