// The list of jobs. A job's last completed period is the value of the key `JOB/once`, and its lock has the same name.
//
// Finding the jobs visits all keys, so a large store is searched only on request. The periods of the listed jobs are always read
// afresh, and after the locks. A job writes its period before it releases its lock, so a success never looks like a failed run.

import { currentPage, fragmentOf } from './address.js';
import { byId, cell, countOf, make, say, showRows, timeOf } from './elements.js';
import { JOB_SUFFIX } from './kinds.js';
import { beginningOf, hasStart, holderName, shownKey, visible } from './names.js';
import { browse, readPreviews } from './requests.js';

const PAGE_COUNT = 200;
const LIMITS = 'A time is the start of the period, not of the run. A failed run leaves no record, so a job that has never succeeded is listed only while it runs.';

// As in `hraft once --show`, any value with a digit counts as a period.
const isPeriod = (value) => /\d/.test(value);

export class Jobs {
  constructor() {
    this.rows = new Map();
    this.wantedCount = PAGE_COUNT;
    this.searchesCount = 0;
    this.readsCount = 0;
    // The result of the last search, or null before the first one has ended.
    this.found = null;
    // The state of the search while it takes long, or the reason why it has failed.
    this.searchNote = '';
    // The holder of each running job by its key `JOB/once`. Some may be missing unless `hasAllHolders` is true.
    this.holders = new Map();
    byId('to-jobs').addEventListener('click', () => byId('jobs').focus());
    byId('jobs-refresh').addEventListener('click', () => this.search());
    byId('jobs-more').addEventListener('click', () => {
      this.wantedCount *= 2;
      this.search();
    });
  }

  // Update the list for locks that have just been read. `level` is the part of a query that sets the consistency.
  async refresh(locks, hasAllHolders, level) {
    const jobLocks = locks.filter(({ kind, name }) => kind === 'lock' && JOB_SUFFIX.test(name));
    this.holders = new Map(jobLocks.map(({ name, holder }) => [name, holder]));
    this.hasAllHolders = hasAllHolders;
    this.level = level;
    // A search can take long, so the jobs that are already listed do not wait for it.
    if (this.found || this.isSearching) await this.readPeriods();
    if (!this.isCostly && !this.isSearching) this.search();
  }

  async search() {
    const turn = ++this.searchesCount;
    const shouldContinue = (percentage) => {
      if (turn !== this.searchesCount) return false;
      this.isCostly = true;
      this.searchNote = `Searching… ${percentage} %`;
      say(byId('jobs-note'), this.searchNote);
      return currentPage() === 'locks';
    };
    this.isSearching = true;
    const query = `contains=/once${this.level}`;
    const { kvs, next, requestsCount, error } = await browse(query, null, this.wantedCount, shouldContinue).catch((error) => ({ error }));
    if (turn !== this.searchesCount) return;
    this.isSearching = false;
    this.searchNote = error ? `The jobs could not be read: ${error.message}.` : '';
    if (!error) {
      const keys = kvs.filter(({ key, value }) => JOB_SUFFIX.test(key) && isPeriod(value)).map(({ key }) => key);
      this.found = { keys, hasMore: Boolean(next), at: new Date() };
      this.isCostly = requestsCount > 1;
      byId('jobs-more').hidden = !next;
    }
    byId('jobs-refresh').hidden = !this.isCostly;
    await this.readPeriods();
  }

  async readPeriods() {
    const turn = ++this.readsCount;
    const { holders, hasAllHolders } = this;
    // A job that is listed only because it was running may have completed its first period since.
    const keys = [...new Set([...(this.found?.keys ?? []), ...holders.keys(), ...this.rows.keys()])].sort();
    const names = keys.map((key) => ({ key }));
    const { previews, error } = await readPreviews(names, this.level).then((previews) => ({ previews }), (error) => ({ error }));
    if (turn !== this.readsCount) return;
    const jobs = keys.map((key, index) => {
      const preview = previews?.[index];
      const period = isPeriod(preview?.value) ? beginningOf(preview) : null;
      return { key, period, isPeriodKnown: !error, holder: holders.get(key), hasAllHolders };
    });
    const listed = jobs.filter(({ period, holder }) => error || period || holder);
    this.rows = showRows('job-list', this.rows, listed, ({ key }) => key, jobRow);
    if (error) say(byId('jobs-note'), `The jobs could not be read: ${error.message}.`);
    else say(byId('jobs-note'), this.searchNote || this.summaryOf(jobs.filter(({ period }) => period).length));
  }

  summaryOf(completedCount) {
    if (!this.found) return '';
    const sentences = [`${this.found.hasMore ? 'The first ' : ''}${countOf(completedCount, 'job', 'jobs')} with a completed period.`];
    if (this.isCostly) sentences.push(`Jobs that are new since ${timeOf(this.found.at)} may be missing until you refresh.`);
    if (completedCount) sentences.push(LIMITS);
    return sentences.join(' ');
  }
}

// Describe a running job as `hraft once --show` does. The description of its lock is the period.
function describedRun(holder) {
  if (!holder.host) return holderName(holder);
  const { description: period, program, process_id: process, since_seconds: seconds } = holder;
  const run = period ? `${period} (${program}, process ${process})` : `${program} (process ${process})`;
  const words = `${holderName(holder)}: ${visible(run)}`;
  if (!hasStart(holder)) return words;
  const start = new Date(seconds * 1000).toISOString().slice(0, 19).replace('T', ' ');
  return `${words}, since ${start} UTC`;
}

function jobRow() {
  const link = make('a');
  const periodCell = cell('Last completed period');
  const runningCell = cell('Running now');
  const update = ({ key, period, isPeriodKnown, holder, hasAllHolders }) => {
    const job = key.replace(JOB_SUFFIX, '');
    if (period) link.href = fragmentOf({ name: { key: `${job}/` } }, { key });
    else link.removeAttribute('href');
    say(link, shownKey({ key: job }));
    say(periodCell, period ?? (isPeriodKnown ? 'none' : 'unknown'));
    if (holder) say(runningCell, describedRun(holder));
    else say(runningCell, hasAllHolders ? 'no' : 'unknown');
  };
  return { element: make('tr', {}, make('th', { scope: 'row', className: 'mono' }, link), periodCell, runningCell), update };
}
