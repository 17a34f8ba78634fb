// Sends the dashboard's writes, and decides what the page may say about their outcome.
//
// A write can be executed although its response is lost. The browser may then even send the request again, and the page cannot
// detect that. So each write compares a revision, and a failed comparison never proves that the write was not executed.

import { sentence } from './elements.js';
import { inQuery } from './names.js';
import { ask, readKey } from './requests.js';

const UNKNOWN = 'Your change may have been made, or may still be made, even if you close this page. Repeat it to find out';

// For each key, the attempts whose outcome is not known yet.
const openAttempts = new Map();
let hasLeader = true;

export const isUncertain = (name) => openAttempts.get(inQuery(name))?.size > 0;

export function setHasLeader(value) {
  hasLeader = value;
}

// Execute a put or a delete if the key's field `target` still equals `revision`. The result has one of these forms:
//
//   { isDone: true }        the key is now as the operation wants it
//   { current }             the key has this other record, which is null if the key does not exist
//   { failure }             the request has failed, and these sentences explain what is known
export async function writeIfUnchanged(name, target, revision, operation) {
  const compare = [{ ...name, target, op: '=', [target]: revision }];
  const attempt = Symbol();
  const attempts = openAttempts.get(inQuery(name)) ?? new Set();
  openAttempts.set(inQuery(name), attempts.add(attempt));
  const hadLeader = hasLeader;
  let current;
  try {
    const answer = await ask('v1/txn', { compare, then: [operation], else: [{ get: name }] });
    current = answer.succeeded ? (operation.put ?? null) : (answer.results[0].get.kvs[0] ?? null);
  } catch (error) {
    if (!error.isRefused) return failureOf(error, name, revision);
    // A crash of the leader can both make the browser resend an executed write, and make the next node refuse the second copy.
    // So a temporary refusal counts only if a read confirms it, or if the cluster had no leader in the first place.
    const needsRead = hadLeader && (error.status >= 500 || error.status === 429);
    try {
      if (needsRead) current = await readKey(name);
    } catch {
      return failureOf(error, name, revision);
    }
    if (!needsRead || (current?.[target] ?? 0) === revision) {
      attempts.delete(attempt);
      return failureOf(error, name, revision);
    }
  }
  // The key has left the compared revision, so an earlier attempt can no longer take effect.
  attempts.clear();
  return isResultOf(operation, current) ? { isDone: true } : { current };
}

function failureOf(error, name, revision) {
  if (!isUncertain(name)) return { failure: `${sentence(error.message)} Nothing was changed.` };
  // A new key is created a second time if another client has deleted the key in between.
  const promise = revision ? 'it happens at most once' : 'it overwrites nothing';
  return { failure: `${sentence(error.message)} ${UNKNOWN}: ${promise}.` };
}

function isResultOf({ put }, record) {
  if (!put) return record === null;
  return record !== null && ['value', 'value_base64', 'lease'].every((field) => (record[field] ?? undefined) === put[field]);
}
