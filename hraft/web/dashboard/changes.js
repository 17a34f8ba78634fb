// A list of the past changes of a key or a prefix. It is read only on request, because a read can scan the whole watch history.

import { countOf, make, number } from './elements.js';
import { ask } from './keys.js';
import { bytesOf, hex, inQuery, shownKey, visible } from './names.js';

const PAGE_CHANGES_COUNT = 50;
// A revision that has changed more keys is folded into one line.
const UNFOLDED_KEYS_COUNT = 5;
const SHOWN_CHARACTERS_COUNT = 120;
// The number of equal characters that are shown before the first difference.
const CONTEXT_CHARACTERS_COUNT = 24;

export class Changes {
  // `buttonFor(change)` returns the button that is shown with a change, or null.
  constructor(container, buttonFor) {
    this.buttonFor = buttonFor;
    this.asked = 0;
    this.list = make('ol');
    this.older = make('button', { type: 'button', textContent: 'Older changes', hidden: true, onclick: () => this.readPage() });
    this.note = make('p', { className: 'quiet', attributes: { role: 'status' } });
    container.append(this.list, this.older, this.note);
  }

  // Empty the list, and ignore the responses that are still pending.
  clear(note = '') {
    this.asked += 1;
    this.changes = [];
    this.position = '';
    this.list.replaceChildren();
    this.older.hidden = true;
    this.note.textContent = note;
  }

  // `kind` is "key" or "prefix". `level` is not empty if the cluster has no leader.
  load(kind, name, level) {
    if (level) {
      this.clear('The history cannot be read while the cluster has no leader.');
      return;
    }
    this.clear('Reading the history…');
    this.name = name;
    this.path = `v1/history?${kind}=${inQuery(name)}&limit=${PAGE_CHANGES_COUNT}`;
    this.readPage();
  }

  async readPage() {
    const turn = ++this.asked;
    let page;
    try {
      page = await ask(this.path + this.position);
    } catch (error) {
      if (turn === this.asked) this.note.textContent = `The history could not be read: ${error.message}.`;
      return;
    }
    if (turn !== this.asked) return;
    this.changes.push(...page.changes);
    const revisions = byRevision(this.changes);
    if (page.more) {
      const last = this.changes.at(-1);
      // Skip the rest of a large revision. Otherwise one import could fill a hundred pages.
      last.isRestSkipped = revisions.at(-1).length >= PAGE_CHANGES_COUNT;
      this.position = `&before=${last.revision}${last.isRestSkipped ? '' : `&after=${inQuery(last)}`}`;
    }
    this.list.replaceChildren(...revisions.map((changes) => this.item(changes, page.more && changes === revisions.at(-1))));
    this.older.hidden = !page.more;
    this.note.replaceChildren(reachOf(page, this.changes), ...recordingHint(page, this.name));
  }

  // Return the list item for the changes of one revision. `mayContinue` is true if the next page may have more of them.
  item(changes, mayContinue) {
    const { revision, time_seconds: seconds, user } = changes.find((change) => change.time_seconds !== null) ?? changes[0];
    // The revision has no thousands separator, so that it can be copied into `hraft undo`.
    const title = make('p', { className: 'quiet' }, `Revision ${revision}`);
    if (seconds !== null) title.append(` · ${new Date(seconds * 1000).toLocaleString('en-GB', { dateStyle: 'medium', timeStyle: 'long' })}`);
    if (user) title.append(' · by ', make('strong', {}, visible(user)));
    const rows = changes.map((change) => make('div', { className: 'change' }, this.buttonFor(change) ?? '', valuesOf(change)));
    if (rows.length <= UNFOLDED_KEYS_COUNT) return make('li', {}, title, ...rows);
    const count = `${mayContinue || changes.at(-1).isRestSkipped ? 'At least ' : ''}${number(rows.length)} keys`;
    return make('li', {}, title, make('details', {}, make('summary', {}, count), ...rows));
  }
}

function byRevision(changes) {
  const groups = [];
  for (const change of changes) {
    if (groups.at(-1)?.[0].revision !== change.revision) groups.push([]);
    groups.at(-1).push(change);
  }
  return groups;
}

function reachOf(page, changes) {
  const sentences = changes.length ? [] : ['No changes were found. Keys with a lease are left out.'];
  if (page.since_revision) sentences.push(`The history reaches back to revision ${page.since_revision + 1}.`);
  else sentences.push('The history reaches back to the first revision.');
  const limited = changes.find((change) => change.at_limit);
  if (limited) sentences.push(`Only the latest changes of each key are kept, so changes of ${shownKey(limited)} before revision ${limited.revision} may be missing.`);
  return sentences.join(' ');
}

function recordingHint({ journals, changes }, name) {
  if (journals.some(({ prefix }) => name.key?.startsWith(prefix))) {
    if (changes.every((change) => change.source === 'journal')) return [];
    return [' Users and times are kept only for the latest changes since ', make('code', {}, '--enable'), '.'];
  }
  // Suggest only a folder that needs no quoting in a shell, and that does not overlap a recorded prefix.
  const folder = !journals.length && name.key?.match(/^\/?\w[\w.-]*\//)?.[0];
  return [' To record users and times, an admin runs ', make('code', {}, `hraft history --prefix ${folder || 'PREFIX'} --enable`)];
}

// Return an element with the old and the new value of a change.
function valuesOf(change) {
  if (change.dropped) return make('p', { className: 'quiet' }, 'The values are no longer kept.');
  const before = change.old ?? (change.old_base64 && bytesOf(change.old_base64));
  const after = change.new ?? (change.new_base64 && bytesOf(change.new_base64));
  return make(
    'dl',
    {},
    make('dt', { className: 'quiet' }, 'Old'),
    make('dd', {}, ...excerpt(before, after, change.had_lease ? 'had a lease' : 'did not exist')),
    make('dt', { className: 'quiet' }, 'New'),
    make('dd', {}, ...excerpt(after, before, change.expires ? 'expires' : 'deleted')),
  );
}

// Return the elements that show `value`, which is a string, bytes or undefined. A long value is shown from just before its first
// difference from `other`.
function excerpt(value, other, wordsIfAbsent) {
  const remark = (words) => make('em', { className: 'quiet' }, words);
  if (!value) return [remark(value === '' ? 'empty' : wordsIfAbsent)];
  const isText = typeof value === 'string';
  const width = isText ? 1 : 3; // A byte is shown as two digits and a space.
  const shownCount = SHOWN_CHARACTERS_COUNT / width;
  let start = 0;
  if (other && Math.max(value.length, other.length) > shownCount) {
    while (start < value.length && value[start] === other[start]) start += 1;
    start = Math.max(0, start - CONTEXT_CHARACTERS_COUNT / width);
  }
  const part = value.slice(start, start + shownCount);
  // Cutting a string can split a surrogate pair, such as an emoji. The remaining half is removed.
  const text = isText ? visible(part.replace(/\p{Surrogate}/gu, '')).replace(/ $/, '\\x20') : hex(part);
  const code = make('code', {}, start ? '…' : '', text, start + shownCount < value.length ? '…' : '');
  return isText ? [code] : [remark(`${countOf(value.length, 'byte', 'bytes')} `), code];
}
