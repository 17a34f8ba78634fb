// The fragment of the page's URL, which names the listed prefix and the open key, as in `#prefix=web/settings/&key=web/settings/db`.

import { inQuery, keyBytes, nameOf } from './names.js';

const encoded = (name) => inQuery(name).replaceAll(/%2f/gi, '/');

// `decodeURIComponent` would reject a name that is not UTF-8, and a stray percent sign.
function decoded(text) {
  const parts = text.split(/%([\da-f]{2})/i);
  return nameOf(parts.flatMap((part, index) => (index % 2 ? [parseInt(part, 16)] : [...keyBytes({ key: part })])));
}

// Return the names in the address. `key` is null if no key is open.
export function readAddress() {
  const field = (name) => location.hash.match(`(?:^#|&)${name}=([^&]*)`)?.[1] ?? '';
  return { prefix: decoded(field('prefix')), key: field('key') ? decoded(field('key')) : null };
}

export function fragmentOf(prefix, key = null) {
  const fields = [encoded(prefix) && `prefix=${encoded(prefix)}`, key && `key=${encoded(key)}`];
  return `#${fields.filter(Boolean).join('&')}`;
}

// Add an address to the browser's history, unless it is the current one. This causes no `hashchange` event.
export function writeAddress(prefix, key = null) {
  const fragment = fragmentOf(prefix, key);
  if (fragment !== (location.hash || '#')) history.pushState(null, '', fragment);
}
