// The fields in which a value is edited. A textarea cannot hold every value, so the editor keeps what the textarea would lose.

import { byId, number, say } from './elements.js';
import { setAsideText, showFlagControl } from './flags.js';
import { indented, looksLikeJson, syntaxErrorIn } from './json.js';
import { isBoolean } from './kinds.js';
import { bytesOf, hex, visible } from './names.js';

const SHOWN_BYTES = 4096;
// Longer values are checked only when they are opened, indented or saved, because a check at each keystroke would slow typing.
const CHECKED_CHARACTERS_COUNT = 100_000;
// A textarea with more text than this takes seconds for each keystroke, and the text could exceed the size of a request.
const INDENTED_CHARACTERS_COUNT = 500_000;
const QUOTED_CHARACTERS_COUNT = 20;

const textarea = byId('value-text');

export class Editor {
  constructor() {
    this.original = '';
    textarea.addEventListener('input', () => {
      this.base64 = undefined;
      this.offerUndo(null);
      if (this.text.length <= CHECKED_CHARACTERS_COUNT) this.checkJson();
      else showJsonState('');
    });
    byId('value-indent').addEventListener('click', ({ detail: clicksCount }) => {
      if (clicksCount > 1) return; // A double click would undo its own work.
      if (this.unindented === null) this.indent();
      else this.replaceText(this.unindented);
    });
    byId('value-to-error').addEventListener('click', () => this.goToJsonError());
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
    this.offerUndo(null);
    this.wasJson = looksLikeJson(this.original);
    this.checkJson();
  }

  // Offer "Indent" for JSON, and report whether the text is valid. Return its syntax error, or null.
  checkJson() {
    // A switch or a percentage can replace the definition of a flag, and is no faulty JSON.
    const isSwitch = !byId('flag').hidden && isBoolean(this.text);
    const isJson = !isSwitch && (this.wasJson || looksLikeJson(this.text));
    const error = isJson ? syntaxErrorIn(this.text) : null;
    byId('value-indent').hidden = byId('value-json').hidden = !isJson;
    showJsonState(error ? described(error, this.text) : 'Valid JSON.', error);
    // The style sheet makes the textarea grow with its text, but older browsers only follow `rows`.
    textarea.rows = Math.max(5, this.text.split('\n', 100).length);
    return error;
  }

  // A sentence about the text's syntax error, or an empty string if the text is valid JSON or is not meant to be JSON.
  get jsonProblem() {
    const error = this.checkJson();
    return error ? described(error, this.text) : '';
  }

  // Put the cursor at the text's syntax error. Return whether there is such an error.
  goToJsonError() {
    const error = this.checkJson();
    if (!error) return false;
    // A textarea scrolls to its cursor only when it gets the focus.
    textarea.blur();
    if (error.position !== null) textarea.setSelectionRange(error.position, error.position);
    textarea.focus();
    return true;
  }

  indent() {
    if (this.goToJsonError()) return;
    const before = this.text;
    const after = indented(before);
    if (after.length > INDENTED_CHARACTERS_COUNT) {
      showJsonState('Valid JSON, but too long to indent here.');
    } else if (after !== before) {
      this.replaceText(after);
      this.offerUndo(before);
    }
  }

  // Ctrl-Z cannot undo what a script has written, so the button does that until the user types.
  offerUndo(unindented) {
    this.unindented = unindented;
    say(byId('value-indent'), unindented === null ? 'Indent' : 'Undo indenting');
  }

  replaceText(text) {
    textarea.value = text;
    textarea.setSelectionRange(0, 0);
    textarea.scrollTop = 0;
    textarea.dispatchEvent(new Event('input'));
    this.checkJson();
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
    // A user who may only read can indent the text, but has nothing to lose.
    if (textarea.readOnly) return false;
    const original = this.original.replace(/\r\n?/g, '\n');
    return this.text !== original || (setAsideText() ?? original) !== original;
  }

  // The value to save, as the field of a put.
  get value() {
    if (this.base64 !== undefined) return { value_base64: this.base64 };
    return { value: withLineEnds(withMarkFirst(this.text, this.original), this.original) };
  }
}

function showJsonState(words, error = null) {
  byId('value-json-state').textContent = words;
  byId('value-json-state').className = error ? 'trouble' : 'quiet';
  byId('value-to-error').hidden = !error || error.position === null;
}

// Describe a syntax error. The quoted text helps to find the place in a value that is one long line.
function described({ reason, position }, text) {
  if (position === null) return `Invalid JSON: ${visible(reason)}.`;
  const lines = text.slice(0, position).split('\n');
  const column = lines.at(-1).length + 1;
  const before = lines.at(-1).trimStart().slice(-QUOTED_CHARACTERS_COUNT);
  const [after] = text.slice(position, position + QUOTED_CHARACTERS_COUNT).split('\n');
  return `Invalid JSON in line ${number(lines.length)}, column ${number(column)}: ${visible(reason)}, at “${visible(before)}▸${visible(after)}”.`;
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
