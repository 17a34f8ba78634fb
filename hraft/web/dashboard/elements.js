// Helpers for DOM elements. External data is always inserted as text, never as HTML.

export const byId = (id) => document.getElementById(id);

// Create an element. `properties.attributes` is set as HTML attributes, and all other entries as DOM properties.
export function make(tag, properties = {}, ...children) {
  const { attributes = {}, ...others } = properties;
  const element = Object.assign(document.createElement(tag), others);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children);
  return element;
}

// Set an element's text only if it has changed, to preserve the selection, the focus and a screen reader's position.
export function say(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

// Create a decorative icon, followed by its meaning as text.
export function sign(icon, words, className = '') {
  return make('span', { className }, make('span', { className: 'icon', textContent: icon, attributes: { 'aria-hidden': 'true' } }), ` ${words}`);
}

// Turn an error message into a sentence: capitalize it and add a full stop.
export const sentence = (text) => `${text[0].toUpperCase()}${text.slice(1)}.`;

export const number = (value) => value.toLocaleString('en');
export const countOf = (count, one, many) => `${number(count)} ${count === 1 ? one : many}`;

export function duration(milliseconds) {
  if (milliseconds < 1000) return `${Math.round(milliseconds)} ms`;
  const seconds = milliseconds / 1000;
  if (seconds < 120) return `${seconds < 10 ? seconds.toFixed(1) : Math.round(seconds)} s`;
  return seconds < 7200 ? `${Math.round(seconds / 60)} min` : `${Math.round(seconds / 3600)} h`;
}

export function size(bytes) {
  const units = ['bytes', 'KiB', 'MiB', 'GiB', 'TiB'];
  let unit = 0;
  for (; bytes >= 1024 && unit + 1 < units.length; unit += 1) bytes /= 1024;
  return `${unit && bytes < 10 ? bytes.toFixed(1) : Math.round(bytes)} ${units[unit]}`;
}

export const timeOf = (date) => date.toLocaleTimeString('en-GB');

let lastAnnounced = '';
// Announce a message to screen readers, unless it equals the previous message.
export function announce(words) {
  if (words !== lastAnnounced) byId('announcer').textContent = lastAnnounced = words;
}

// The URL of another node's dashboard. Addresses have a scheme only if the node uses HTTPS.
const pageOf = (httpAddress) => (httpAddress.includes('://') ? `${httpAddress}/` : `http://${httpAddress}/`);

// A link to another node's dashboard, or null if the address is not a valid URL.
export function linkTo(httpAddress) {
  try {
    const url = new URL(pageOf(httpAddress));
    if (!['http:', 'https:'].includes(url.protocol) || url.pathname !== '/') return null;
    return make('a', { href: url.href, textContent: httpAddress, rel: 'noreferrer' });
  } catch {
    return null;
  }
}
