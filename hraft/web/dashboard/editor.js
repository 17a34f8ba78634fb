// The fields in which a value is edited. A textarea cannot hold every value, so the editor keeps what the textarea would lose.

import { byId, number } from './elements.js';
import { showFlagControl } from './flags.js';
import { indented, parsed } from './json.js';
import { bytesOf, hex } from './names.js';

const SHOWN_BYTES = 4096;
// Longer values are indented only when they are opened, because doing so at each keystroke would make typing slow.
const INDENTED_CHARACTERS_COUNT = 100_000;

const textarea = byId('value-text');

export class Editor {
  constructor() {
    this.original = '';
    textarea.addEventListener('input', () => {
      this.base64 = undefined;
      showIndented(this.text.length <= INDENTED_CHARACTERS_COUNT ? this.text : '');
    });
  }

  // Put a value into the editor. A binary value is passed as `base64`, and is shown above the empty textarea.
  fill(text, base64, isFlag, isReadOnly) {
    const isText = base64 === undefined;
    this.base64 = base64;
    this.original = text ?? '';
    textarea.value = this.original;
    textarea.readOnly = isReadOnly;
    textarea.hidden = byId('value-label').hidden = isReadOnly && !isText;
    byId('value-label').textContent = isText ? 'Value' : 'New value, replaces these bytes';
    byId('value-bytes').hidden = isText;
    if (!isText) byId('value-bytes').textContent = dump(bytesOf(base64));
    byId('value-line-ends').hidden = isReadOnly || new Set(this.original.match(/\r\n|\r|\n/g)).size < 2;
    showFlagControl(isText && isFlag, isReadOnly);
    showIndented(this.original);
  }

  focus() {
    // One keystroke in the empty textarea would discard a binary value.
    if (this.base64 !== undefined) byId('value-bytes').focus();
    else if (!byId('value-raw').hidden) textarea.focus();
    else if (byId('flag-percentage').value) byId('flag-percentage').select();
    else (byId('flag').querySelector(':checked') ?? byId('flag').elements[0]).focus();
    // Show a long value from its start.
    if (textarea.scrollHeight > textarea.clientHeight) textarea.setSelectionRange(0, 0);
    textarea.scrollTop = 0;
  }

  get text() {
    return textarea.value;
  }

  get isEdited() {
    return this.text !== this.original.replace(/\r\n?/g, '\n');
  }

  // The value to save, as the field of a put.
  get value() {
    if (this.base64 !== undefined) return { value_base64: this.base64 };
    return { value: withLineEnds(withMarkFirst(this.text, this.original), this.original) };
  }
}

// Show an indented copy of JSON that is stored in one line. The copy is never saved.
function showIndented(text) {
  const isShown = !text.trim().includes('\n') && parsed(text) instanceof Object;
  byId('value-indented').hidden = !isShown;
  byId('value-json').textContent = isShown ? indented(text) : '';
}

// A byte order mark is invisible, so text that is typed at the start lands before it.
const withMarkFirst = (text, original) => (original.startsWith('\ufeff') ? text.replace(/^(.*?)\ufeff/s, '\ufeff$1') : text);

// Restore the line endings of `original` in the edited `text`, because a textarea converts all line endings to LF. Unchanged
// lines at the start and the end get their original endings back. All other lines get the ending of the first line.
function withLineEnds(text, original) {
  const [lines, before] = [text.split('\n'), original.split(/\r\n|\r|\n/)];
  const ends = original.match(/\r\n|\r|\n/g) ?? [];
  let [same, sameAtEnd] = [0, 0];
  while (same < ends.length && lines[same] === before[same]) same += 1;
  while (sameAtEnd < ends.length && lines.at(-1 - sameAtEnd) === before.at(-1 - sameAtEnd)) sameAtEnd += 1;
  const endOf = (index) => {
    const after = lines.length - 1 - index;
    if (!after) return '';
    return (index < same ? ends[index] : after <= sameAtEnd ? ends.at(-after) : ends[0]) ?? '\n';
  };
  return lines.map((line, index) => line + endOf(index)).join('');
}

// A hex dump with sixteen bytes per line.
function dump(bytes) {
  const lines = [];
  for (let offset = 0; offset < Math.min(bytes.length, SHOWN_BYTES); offset += 16) {
    const part = bytes.slice(offset, offset + 16);
    const text = Array.from(part, (byte) => (byte > 31 && byte < 127 ? String.fromCharCode(byte) : '.')).join('');
    lines.push(`${offset.toString(16).padStart(6, '0')}  ${hex(part).padEnd(47)}  ${text}`);
  }
  if (bytes.length > SHOWN_BYTES) lines.push(`… and ${number(bytes.length - SHOWN_BYTES)} more`);
  return lines.join('\n');
}
