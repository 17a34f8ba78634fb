// The page that lists locks and leases. It reloads them periodically while it is open.

import { announce, byId, countOf, duration, make, number, say, sentence } from './elements.js';
import { ask } from './keys.js';
import { inQuery, shownKey, visible } from './names.js';
import { hasLeader } from './state.js';

const COUNT = 200;
// Reload on a timer, because a lease can end without changing the store's revision.
const REFRESH_MS = 2000;

export class Locks {
  constructor(rights) {
    this.rights = rights;
    this.lockRows = new Map();
    this.leaseRows = new Map();
    this.loadedAt = 0;
    addEventListener('hashchange', () => this.turn());
    this.turn();
  }

  get isOpen() {
    return location.hash === '#locks';
  }

  // Show either the locks page or the overview, depending on the URL fragment.
  turn() {
    byId('pages').dataset.page = this.isOpen ? 'locks' : 'overview';
    for (const [id, isCurrent] of [['to-locks', this.isOpen], ['to-overview', !this.isOpen]]) {
      if (isCurrent) byId(id).setAttribute('aria-current', 'page');
      else byId(id).removeAttribute('aria-current');
    }
    if (this.figures) this.load();
  }

  refresh(figures) {
    this.figures = figures;
    if (!document.hidden && !this.isLoading && Date.now() - this.loadedAt >= REFRESH_MS) this.load();
  }

  async load() {
    if (!this.isOpen || this.isLoading) return;
    if (this.figures.node.revision === undefined) {
      say(byId('locks-note'), 'This cluster has no locks or leases, because its state belongs to an application.');
      byId('leases').hidden = true;
      return;
    }
    this.isLoading = true;
    const level = hasLeader(this.figures) ? '' : '&level=stale';
    await Promise.all([this.loadLocks(level), this.loadLeases(level)]);
    this.loadedAt = Date.now();
    this.isLoading = false;
  }

  async loadLocks(level) {
    // Users without access to all keys see the locks below their prefixes.
    const rules = this.rights.user.keys?.map(({ prefix, prefix_base64 }) => ({ key: prefix, key_base64: prefix_base64 })) ?? [{ key: '' }];
    try {
      const pages = await Promise.all(rules.map((rule) => ask(`v1/locks?limit=${COUNT}&prefix=${inQuery(rule)}${level}`)));
      const [locks, count] = [pages.flatMap((page) => page.locks), pages.reduce((sum, page) => sum + page.count, 0)];
      this.lockRows = show('lock-list', this.lockRows, locks, (lock) => `${inQuery(lock)} ${lock.fence}`, () => this.lockRow());
      const isLimited = this.rights.user.keys !== null;
      const listed = count > locks.length ? `The first ${number(locks.length)} of ${number(count)}.` : count || isLimited ? '' : 'No client holds a lock.';
      const hidden = isLimited ? ` You only see locks with the prefixes that you have access to${count ? '' : ', and none of those is held'}.` : '';
      say(byId('locks-note'), (listed + hidden).trim());
    } catch (error) {
      say(byId('locks-note'), `The locks could not be read: ${error.message}.`);
    }
  }

  async loadLeases(level) {
    const isAllowed = this.rights.user.keys === null;
    byId('leases').hidden = !isAllowed;
    if (!isAllowed) return;
    try {
      const { leases, next } = await ask(`v1/leases?limit=${COUNT}${level}`);
      this.leaseRows = show('lease-list', this.leaseRows, leases, ({ id }) => id, () => leaseRow());
      say(byId('leases-note'), next ? `The first ${number(leases.length)}` : leases.length ? '' : 'There are no leases.');
    } catch (error) {
      say(byId('leases-note'), `The leases could not be read: ${error.message}.`);
    }
  }

  lockRow() {
    const [name, holder, since, waiting, end] = [make('th', { scope: 'row', className: 'mono' }), ...['Held by', 'Since', 'Waiting'].map(cell), make('td')];
    const button = make('button', { type: 'button', textContent: 'Take away…' });
    let lock;
    button.addEventListener('click', () => this.takeAway(lock, button));
    button.addEventListener('blur', () => disarm(button));
    end.append(button);
    const update = (found) => {
      lock = found;
      const { host, user, program, process_id: process, since_seconds: seconds, description, limit } = found.holder;
      const shown = shownKey({ key: found.name, key_base64: found.name_base64 });
      const tag = found.kind === 'election' ? 'election' : limit > 1 ? `limit ${number(limit)}` : '';
      name.replaceChildren(shown, ...(tag ? [' ', make('span', { className: 'tag', textContent: tag })] : []));
      const about = [description, program, `process ${process}`].filter(Boolean).join(', ');
      holder.replaceChildren(...(host
        ? [`${visible(user)} on ${visible(host)}`, make('div', { className: 'quiet', textContent: visible(about) })]
        : [visible(description) || 'unknown client']));
      say(since, seconds > 0 && seconds < 253402300800 ? new Date(seconds * 1000).toLocaleString('en-GB') : 'unknown');
      say(waiting, found.waiting_count ? countOf(found.waiting_count, 'client', 'clients') : 'none');
      button.hidden = !this.rights.mayWrite(found);
      button.setAttribute('aria-label', `Take away ${shown}${limit > 1 ? ` from ${visible(user)} on ${visible(host)}, process ${process}` : ''}`);
    };
    return { element: make('tr', {}, name, holder, since, waiting, end), update };
  }

  // Force the release of a lock. The first click only turns the button into a confirmation prompt. If another client has acquired
  // the lock by the second click, nothing is deleted.
  async takeAway(lock, button) {
    if (!button.dataset.armed) {
      button.dataset.armed = 'yes';
      button.className = 'danger';
      button.textContent = 'Take away?';
      say(byId('locks-note'), 'The program of the holder may go on for some seconds.');
      return;
    }
    disarm(button);
    const name = { key: lock.key, key_base64: lock.key_base64 };
    try {
      const answer = await ask('v1/txn', { compare: [{ ...name, target: 'create_revision', op: '=', create_revision: lock.fence }], then: [{ delete: name }] });
      announce(answer.succeeded ? 'The lock was taken away.' : 'The lock has another holder already.');
      await this.load();
    } catch (error) {
      say(byId('locks-note'), sentence(error.message));
    }
  }
}

const cell = (label) => make('td', { attributes: { 'data-label': label } });

function disarm(button) {
  delete button.dataset.armed;
  button.className = '';
  button.textContent = 'Take away…';
}

// Update the rows of a table in place, so that a refresh does not move the focus or swallow a click. Return the rows by id.
function show(listId, before, documents, idOf, create) {
  const rows = new Map(documents.map((found) => [idOf(found), before.get(idOf(found)) ?? create()]));
  for (const found of documents) rows.get(idOf(found)).update(found);
  const elements = Array.from(rows.values(), (row) => row.element);
  const list = byId(listId);
  if (elements.length !== list.children.length || elements.some((element, index) => element !== list.children[index])) list.replaceChildren(...elements);
  return rows;
}

// Create the table row of a lease. Clicking the lease id loads and shows the keys attached to the lease.
function leaseRow() {
  const button = make('button', { type: 'button', className: 'link' });
  const [ttl, keys] = ['Lifetime', 'Keys'].map(cell);
  let id;
  let isOpen = false;
  button.addEventListener('click', async () => {
    isOpen = true;
    try {
      const lease = await ask(`v1/leases/${id}`);
      const names = lease.keys.map((key) => shownKey(typeof key === 'string' ? { key } : { key_base64: key.base64 }));
      say(ttl, `${duration(lease.ttl * 1000)}, ${duration(lease.remaining * 1000)} remaining`);
      keys.replaceChildren(...names.map((name) => make('div', { className: 'mono', textContent: name })));
      if (!names.length) say(keys, 'none');
    } catch (error) {
      say(keys, sentence(error.message));
    }
  });
  const update = (lease) => {
    ({ id } = lease);
    say(button, String(id));
    if (isOpen) return;
    say(ttl, duration(lease.ttl * 1000));
    say(keys, lease.keys_count ? countOf(lease.keys_count, 'key', 'keys') : 'none');
  };
  return { element: make('tr', {}, make('th', { scope: 'row' }, button), ttl, keys), update };
}
