// The dialog that shows and edits one key. Each write is conditional on the displayed revision, so it cannot overwrite a
// concurrent change.

import { Changes } from './changes.js';
import { announce, byId, make, number, sentence } from './elements.js';
import { ask, bytesIn } from './keys.js';
import { bytesOf, hex, hiddenIn, inQuery, isTypable, keyBytes, nameOf, shownKey, visible } from './names.js';

const SHOWN_BYTES = 4096;

export class Values {
  constructor(changed, rights) {
    this.changed = changed;
    this.rights = rights;
    this.dialog = byId('value');
    this.history = new Changes(byId('value-history'), (change) => this.restoreButton(change));
    byId('value-form').addEventListener('submit', (event) => {
      event.preventDefault();
      this.save();
    });
    byId('value-close').addEventListener('click', () => this.dialog.close());
    byId('value-delete').addEventListener('click', () => this.remove());
    byId('value-overwrite').addEventListener('click', () => this.overwrite());
    byId('value-reload').addEventListener('click', () => this.show(this.current));
    byId('value-text').addEventListener('input', () => {
      byId('value-save').disabled = false;
      byId('value-restored').hidden = true;
      this.restoredBase64 = undefined;
    });
  }

  // Open the dialog for the key of `record`. If `record` is null, open it for a new key that starts with `prefix`. `level` is the
  // query string fragment that sets the consistency of the read.
  async open(record, prefix, level) {
    this.name = record && (record.key_base64 === undefined ? { key: record.key } : { key_base64: record.key_base64 });
    this.show(null);
    this.history.clear();
    byId('value-history').hidden = true;
    // An input field drops newlines, so it cannot hold every prefix. Such a prefix is shown as fixed text next to the field.
    this.folder = record || isTypable(prefix) ? { key: '' } : prefix;
    byId('value-folder').textContent = shownKey(this.folder) && `after ${shownKey(this.folder)}`;
    byId('value-key').value = record ? shownKey(record) : isTypable(prefix) ? prefix.key : '';
    this.dialog.showModal();
    if (record) await this.read(level);
    else byId('value-key').focus();
  }

  async read(level) {
    const { name } = this;
    try {
      // Request the range that contains only this key: it ends at the key followed by a zero byte.
      const page = await ask(`v1/kv?start=${inQuery(this.name)}&end=${inQuery(this.name)}%00${level}`);
      if (name !== this.name) return; // The dialog shows another key by now.
      if (page.kvs.length) this.show(page.kvs[0]);
      else this.problem(`This key does not exist.${this.isReadOnly ? '' : ' “Save” creates it.'}`);
      // The history is read second, so that a late value cannot replace a restored one in the editor.
      this.loadHistory(level);
    } catch (error) {
      if (name === this.name) this.problem(`The value could not be read: ${error.message}.`);
    }
  }

  loadHistory(level) {
    byId('value-history').hidden = false;
    this.history.load('key', this.name, level);
  }

  // Return a button that restores the value from before a change, or null if that value cannot be restored.
  restoreButton(change) {
    if (this.isReadOnly || (change.old ?? change.old_base64) === undefined) return null;
    if ([change.old, this.current?.value].some((value) => isCheckpoint(this.name, value))) return null;
    const attributes = { 'aria-label': `Restore the value from before revision ${change.revision}` };
    return make('button', { type: 'button', textContent: 'Restore', attributes, onclick: () => this.restore(change) });
  }

  // Fill the editor with the old value of a change. Nothing is written until the user saves.
  restore(change) {
    const isEdited = byId('value-text').value !== this.original.replace(/\r\n?/g, '\n');
    if (isEdited && !confirm('Replace your unsaved edits with the old value?')) return;
    this.fill(change.old, change.old_base64);
    this.restoredBase64 = change.old_base64;
    const lease = this.current?.lease ? ' The key keeps its lease, so it still expires.' : '';
    byId('value-restored').textContent = `This is the value from before revision ${change.revision}. “Save” writes it.${lease}`;
    byId('value-restored').hidden = false;
    byId('value-save').disabled = false;
    this.disarm();
    this.dialog.scrollTop = 0;
    // One keystroke in the empty textarea would discard a binary value.
    byId(this.restoredBase64 ? 'value-save' : 'value-text').focus();
  }

  // Put a value into the editor. A binary value is passed as `base64`, and is shown above the empty textarea.
  fill(text, base64) {
    const isText = base64 === undefined;
    byId('value-text').value = this.original = text ?? '';
    byId('value-label').textContent = isText ? 'Value' : 'New value, replaces these bytes';
    byId('value-bytes').hidden = isText;
    if (!isText) byId('value-bytes').textContent = dump(bytesOf(base64));
  }

  // `record` is null if the key does not exist.
  show(record) {
    this.record = this.current = record;
    const isNew = !this.name;
    const isText = record?.value_base64 === undefined;
    const isReadOnly = (this.isReadOnly = !isNew && !this.rights.mayWrite(this.name));
    byId('value-title').textContent = isNew ? 'New key' : shownKey(this.name);
    byId('value-key').readOnly = !isNew;
    this.fill(record?.value, record?.value_base64);
    this.restoredBase64 = undefined;
    byId('value-restored').hidden = true;
    this.confirmedText = null;
    this.shown = record?.value ?? '';
    byId('value-text').readOnly = isReadOnly;
    byId('value-text').hidden = byId('value-label').hidden = isReadOnly && !isText;
    byId('value-about').textContent = record ? `${about(record)}${isReadOnly ? '. Read-only: you do not have permission to change this key' : ''}` : isNew ? 'Creates the key; an existing key is not overwritten.' : '';
    byId('value-delete').hidden = !record || isReadOnly;
    byId('value-save').hidden = isReadOnly;
    byId('value-save').textContent = record || !isNew ? 'Save' : 'Create';
    // A binary value leaves the textarea empty. Saving is disabled until the user types, so that the value is not cleared by accident.
    byId('value-save').disabled = !isText;
    this.disarm();
    this.problem('');
  }

  // The name of the new key: the fixed prefix, followed by the text that the user has typed.
  get typed() {
    return nameOf([...keyBytes(this.folder), ...keyBytes({ key: byId('value-key').value })]);
  }

  async save() {
    const text = byId('value-text').value;
    if (parsed(this.shown) instanceof Object && parsed(text) === undefined && text !== this.confirmedText) {
      if (!confirm('The old value is JSON, but the new value is not valid JSON. Save it anyway?')) return;
      this.confirmedText = text;
    }
    const name = this.name ?? this.typed;
    const value = this.restoredBase64 ? { value_base64: this.restoredBase64 } : { value: withLineEnds(text, this.original) };
    const put = { ...name, ...value, lease: this.record?.lease ?? undefined };
    await this.change(name, { put }, this.name ? 'Saved' : 'Created');
  }

  // Delete the key. The first click only turns the button into a confirmation prompt.
  async remove() {
    const button = byId('value-delete');
    if (!this.isArmed) {
      this.isArmed = true;
      button.textContent = 'Delete for good?';
      return;
    }
    await this.change(this.name, { delete: this.name }, 'Deleted');
  }

  disarm() {
    this.isArmed = false;
    byId('value-delete').textContent = 'Delete…';
  }

  async overwrite() {
    const text = byId('value-text').value;
    this.record = this.current;
    this.name ??= this.typed;
    byId('value-text').value = text;
    await this.save();
  }

  async change(name, operation, done) {
    const compare = [{ ...name, target: 'mod_revision', op: '=', mod_revision: this.record?.mod_revision ?? 0 }];
    this.disarm();
    this.problem('');
    try {
      const answer = await ask('v1/txn', { compare, then: [operation], else: [{ get: name }] });
      if (!answer.succeeded) {
        this.conflict(answer.results[0].get.kvs[0] ?? null);
        if (this.name) this.loadHistory('');
        return;
      }
    } catch (error) {
      const isUnknown = error.outcome === 'unknown';
      const advice = isUnknown ? ' It is not known whether it was done. Doing it again is safe: it happens at most once.' : ' Nothing was changed.';
      this.problem(`${sentence(error.message)}${advice}`);
      return;
    }
    this.dialog.close();
    announce(`${done}: ${shownKey(name)}`);
    this.changed();
  }

  // Report that the write failed because the key was changed concurrently. The user's input stays in the dialog.
  conflict(current) {
    this.current = current;
    const isNew = !this.name;
    if (!current) {
      this.isGone();
      return;
    }
    const first = isNew ? 'A key with this name already exists.' : 'The key was changed in the meantime.';
    const now = current.value === undefined ? `${bytesIn(bytesOf(current.value_base64).length)} of binary data` : `“${current.value.slice(0, 500).split('\n').map(visible).join('\n')}”`;
    if (isNew) this.name = this.typed;
    byId('value-key').readOnly = true;
    this.problem(`${first} Nothing was changed. The value at revision ${number(current.mod_revision)} is ${now}.`);
    byId('value-overwrite').hidden = byId('value-reload').hidden = false;
  }

  isGone() {
    this.record = this.current = null;
    byId('value-delete').hidden = true;
    byId('value-about').textContent = '';
    this.problem(`This key was deleted.${this.isReadOnly ? '' : ' Nothing was changed. “Save” creates it again.'}`);
  }

  problem(words) {
    const box = byId('value-problem');
    box.hidden = !words;
    box.textContent = words && `✕ ${words}`;
    byId('value-overwrite').hidden = byId('value-reload').hidden = true;
  }
}

// Return the value of a JSON text, or undefined if the text is not valid JSON.
function parsed(text) {
  try {
    return JSON.parse(text.trim());
  } catch {
    return undefined;
  }
}

// Return whether a key records the progress of a job. Restoring such a key could run the job twice. The rules are those of
// hraft/client/checkpoints.py.
function isCheckpoint(name, value) {
  if (value === undefined) return false;
  const key = new TextDecoder().decode(keyBytes(name));
  if (/\/runs\//.test(key) && value.startsWith('{')) {
    const run = parsed(value) ?? {};
    return typeof run.last_run_at === 'string' && Number.isInteger(run.total_run_count) && typeof run.enable_utc === 'boolean';
  }
  if (key.startsWith('LIMITS:')) return /^\s*[+-]?\d+\s*$/.test(value);
  if (!/\/once$/.test(key) || value === '0' || !/^( |[^\p{C}\p{Z}]){1,200}$/u.test(value)) return false;
  const numbers = value.match(/\d+/g) ?? [];
  return numbers.length === 1 || numbers[0]?.length >= 4;
}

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

function about(record) {
  const bytes = record.value_base64 === undefined ? new TextEncoder().encode(record.value).length : bytesOf(record.value_base64).length;
  const lease = record.lease ? `, attached to lease ${record.lease}` : '';
  const hidden = hiddenIn((record.value ?? '').replace(/[\t\r\n]/g, ''));
  const note = hidden.length ? `; contains characters that cannot be seen: ${hidden.slice(0, 8).join(' ')}` : '';
  return `${bytesIn(bytes)}, version ${number(record.version)}, changed at revision ${number(record.mod_revision)}, created at ${number(record.create_revision)}${lease}${note}`;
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
