// The key browser. It lists the folders and keys under a prefix, one page at a time, and reloads when the store changes.

import { writeAddress } from './address.js';
import { announce, byId, countOf, make, say } from './elements.js';
import { bytesOf, hex, inQuery, isTypable, keyBytes, nameOf, shownKey, visible } from './names.js';
import { hasLeader } from './state.js';

const keysOf = (count) => (count === undefined ? '' : countOf(count, 'key', 'keys'));
export const bytesIn = (count) => countOf(count, 'byte', 'bytes');

// Send a request to the API, as a POST if there is a `body`, and return the parsed response. On failure, throw an Error with a
// readable message, the HTTP `status`, and the `outcome` field of the error response.
export async function ask(path, body) {
  let response;
  try {
    response = await fetch(path, {
      cache: 'no-store',
      ...(body && { method: 'POST', body: JSON.stringify(body), headers: { 'Content-Type': 'application/json' } }),
    });
  } catch {
    throw Object.assign(new Error('this node does not respond'), { outcome: 'unknown' });
  }
  const document = await response.json().catch(() => ({}));
  if (response.ok) return document;
  const words = response.status === 401 ? 'you are not logged in: reload the page to log in' : document.detail;
  const error = new Error(words ?? `the node responded with status ${response.status}`);
  throw Object.assign(error, { status: response.status, outcome: document.outcome });
}

export class Keys {
  constructor(open, rights, prefixChanged) {
    this.prefixChanged = prefixChanged;
    this.open = open;
    this.rights = rights;
    // `name` is the prefix of the listed keys, which may contain any bytes. `prefix` is the same prefix, percent-encoded.
    this.name = { key: '' };
    this.prefix = '';
    this.folder = '';
    this.after = null;
    this.level = '';
    this.asked = 0;
    this.rows = new Map();
    byId('find').addEventListener('submit', (event) => {
      event.preventDefault();
      this.find({ key: byId('prefix').value });
    });
    byId('up').addEventListener('click', () => this.up());
    byId('first-page').addEventListener('click', () => this.load(null, true));
    byId('next-page').addEventListener('click', () => this.load(this.next, true));
    // Start the new key with the text of the prefix field. If that field is empty because it cannot display the current folder
    // (for example a binary name), start with the folder itself.
    byId('new-key').addEventListener('click', () => open(null, byId('prefix').value || isTypable(this.name) ? { key: byId('prefix').value } : this.name));
    const endpoint = (location.protocol === 'https:' ? location.origin : location.host) + location.pathname.slice(0, -1);
    byId('command').textContent = `hraft --endpoints ${endpoint} put greeting hello`;
  }

  up() {
    const bytes = keyBytes(this.name);
    return this.find(nameOf(bytes.slice(0, bytes.slice(0, -1).lastIndexOf(47) + 1))); // 47 is a slash.
  }

  find(name) {
    writeAddress(name);
    return this.list(name);
  }

  list(name) {
    this.name = name;
    this.prefix = inQuery(name);
    this.folder = (name.key ?? '').replace(/[^/]*$/, '');
    byId('prefix').value = isTypable(name) ? name.key : '';
    byId('prefix').placeholder = isTypable(name) ? 'all keys' : shownKey(name);
    byId('up').hidden = this.prefix === '';
    this.prefixChanged();
    return this.load(null, true);
  }

  // Reload the key list if the revision, the leader or the split brain alarm has changed. Do nothing while a request is pending.
  refresh(figures) {
    const { cluster, node } = figures;
    // Without a leader, only the data of this node can be read.
    this.level = hasLeader(figures) ? '' : '&level=stale';
    // Track the text of the split brain alarm, because it changes when the node stops or resumes serving clients.
    const splitBrain = cluster.alarms.find(({ kind }) => kind === 'split_brain');
    const seen = `${node.revision} ${cluster.leader?.id} ${this.level} ${splitBrain?.detail}`;
    if (node.revision === undefined || seen === this.seen || this.isLoading || document.hidden) return;
    this.seen = seen;
    this.load(this.after);
  }

  async load(after = null, isAnnounced = false) {
    // Number the requests, so that only the response to the latest one is used, even if responses arrive out of order.
    const turn = ++this.asked;
    let page;
    this.isLoading = true;
    try {
      page = await ask(`v1/browse?prefix=${this.prefix}${after ? `&after=${inQuery(after)}` : ''}${this.level}`);
    } catch (error) {
      if (turn !== this.asked) return;
      // Retry with the next update from the node, unless permission was denied.
      if (error.status !== 403) this.seen = null;
      if (isAnnounced) {
        // Clear the list, which still shows the keys of the previous prefix or page.
        this.show({ folders: [], kvs: [] });
        byId('pager').hidden = byId('first-command').hidden = true;
      }
      const { keys: rules } = this.rights.user;
      if (error.status === 403 && rules && !this.prefix) {
        this.show({ folders: rules.map(({ prefix, prefix_base64 }) => ({ key: prefix, key_base64: prefix_base64 })), kvs: [] });
        this.note('You have access to keys with these prefixes.', isAnnounced);
      } else this.note(`The keys could not be read: ${error.message}.`, isAnnounced);
      return;
    } finally {
      if (turn === this.asked) this.isLoading = false;
    }
    if (turn !== this.asked) return;
    this.after = after;
    const hasNext = page.next !== null;
    this.next = hasNext ? { key: page.next, key_base64: page.next_base64 } : null;
    this.show(page);
    byId('pager').hidden = !after && !hasNext;
    byId('first-page').disabled = !after;
    byId('next-page').disabled = !hasNext;
    byId('first-command').hidden = page.count > 0 || this.prefix !== '' || !this.rights.mayWriteSome;
    this.note(this.prefix ? `${keysOf(page.count)} with this prefix` : page.count ? keysOf(page.count) : 'The store is empty.', isAnnounced);
  }

  // Rows are updated in place, so that a refresh does not move the focus or swallow a click.
  show({ folders, kvs }) {
    const before = this.rows;
    this.rows = new Map();
    for (const entry of [...folders, ...kvs]) {
      const id = `${isFolder(entry)} ${inQuery(entry)}`;
      const row = before.get(id) ?? this.row();
      row.show(entry, this.folder);
      this.rows.set(id, row);
    }
    const elements = [...this.rows.values()].map((row) => row.element);
    const list = byId('key-list');
    if (elements.length === list.children.length && elements.every((element, index) => element === list.children[index])) return;
    const focused = document.activeElement;
    list.replaceChildren(...elements);
    if (list.contains(focused)) focused.focus();
  }

  row() {
    const button = make('button', { type: 'button', className: 'mono' });
    const value = make('td', { className: 'mono' });
    let shown;
    button.addEventListener('click', () => (isFolder(shown) ? this.find(shown) : this.open(shown)));
    const show = (entry, folder) => {
      shown = entry;
      say(button, shownKey(entry.key?.startsWith(folder) && entry.key !== folder ? { key: entry.key.slice(folder.length) } : entry));
      say(value, isFolder(entry) ? keysOf(entry.keys_count) : beginningOf(entry));
      value.classList.toggle('folder', isFolder(entry));
    };
    return { element: make('tr', {}, make('td', {}, button), value), show };
  }

  note(words, isAnnounced) {
    say(byId('keys-note'), words);
    if (isAnnounced) announce(words);
  }
}

const isFolder = (entry) => entry.mod_revision === undefined;

function beginningOf({ value, value_base64: base64, value_bytes: size }) {
  if (!size) return '(empty)';
  if (value === undefined) return `(${bytesIn(size)}) ${hex(bytesOf(base64).slice(0, 16))}${size > 16 ? ' …' : ''}`;
  return `${visible(value)}${new TextEncoder().encode(value).length < size ? '…' : ''}`;
}
