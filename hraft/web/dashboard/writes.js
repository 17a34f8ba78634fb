// Sends the dashboard's writes, and decides what the page may say about their outcome.
//
// A write can be executed although its response is lost. The browser may then even send the request again, and the page cannot
// detect that. So each write compares a revision, and a failed comparison never proves that the write was not executed.

import { sentence } from './elements.js';
import { inQuery } from './names.js';
import { ask } from './requests.js';

const UNKNOWN = 'Your change may have been made, or may still be made, even if you close this page. Repeat it to find out: it happens at most once.';

// The keys for which a write was sent whose outcome is not known yet.
const uncertainKeys = new Set();

export const isUncertain = (name) => uncertainKeys.has(inQuery(name));

// Execute a put or a delete if the key's field `target` still equals `revision`. The result has one of these forms:
//
//   { isDone: true }        the key is now as the operation wants it
//   { current }             the key has this other record, which is null if the key does not exist
//   { failure }             the request has failed, and these sentences explain what is known
export async function writeIfUnchanged(name, target, revision, operation) {
  const compare = [{ ...name, target, op: '=', [target]: revision }];
  const wasUncertain = isUncertain(name);
  uncertainKeys.add(inQuery(name));
  let answer;
  try {
    answer = await ask('v1/txn', { compare, then: [operation], else: [{ get: name }] });
  } catch (error) {
    if (wasUncertain || !error.isRefused) return { failure: `${sentence(error.message)} ${UNKNOWN}` };
    uncertainKeys.delete(inQuery(name));
    return { failure: `${sentence(error.message)} Nothing was changed.` };
  }
  // The key has left the compared revision, so an earlier attempt can no longer take effect.
  uncertainKeys.delete(inQuery(name));
  if (answer.succeeded) return { isDone: true };
  const [current = null] = answer.results[0].get.kvs;
  return isResultOf(operation, current) ? { isDone: true } : { current };
}

function isResultOf({ put }, record) {
  if (!put) return record === null;
  return record !== null && ['value', 'value_base64', 'lease'].every((field) => (record[field] ?? undefined) === put[field]);
}
