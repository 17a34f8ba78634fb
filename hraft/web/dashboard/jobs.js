// The list of jobs. A job's last completed period is the value of the key `JOB/once`, and its lock has the same name.

import { currentPage, fragmentOf } from './address.js';
import { byId, cell, countOf, make, say, showRows, timeOf } from './elements.js';
import { JOB_SUFFIX } from './kinds.js';
import { beginningOf, holderName, shownKey } from './names.js';
import { browse } from './requests.js';

const PAGE_COUNT = 200;
const LIMITS = 'A time is the start of the period, not of the run. A failed run leaves no record, so a job that has never succeeded is listed only while it runs.';

export class Jobs {
  constructor() {
    this.rows = new Map();
    this.wantedCount = PAGE_COUNT;
    this.asked = 0;
    // Both maps have the key `JOB/once`. Each may lack some jobs, unless `hasAllPeriods` or `hasAllHolders` is true.
    this.periods = new Map();
    this.holders = new Map();
    byId('to-jobs').addEventListener('click', () => byId('jobs').focus());
    byId('jobs-refresh').addEventListener('click', () => this.load());
    byId('jobs-more').addEventListener('click', () => {
      this.wantedCount *= 2;
      this.load();
    });
  }

  // Finding the jobs visits all keys, so it is repeated automatically only if it takes one request.
  refresh(level) {
    this.level = level;
    if (!this.isCostly && !this.isLoading) this.load();
  }

  async load() {
    const turn = ++this.asked;
    const shouldContinue = (percentage) => {
      if (turn !== this.asked) return false;
      this.isCostly = true;
      say(byId('jobs-note'), `Searching… ${percentage} %`);
      return currentPage() === 'locks';
    };
    this.isLoading = true;
    try {
      const page = await browse(`contains=/once${this.level}`, null, this.wantedCount, shouldContinue);
      if (turn === this.asked) this.showPeriods(page);
    } catch (error) {
      if (turn === this.asked) say(byId('jobs-note'), `The jobs could not be read: ${error.message}.`);
    }
    if (turn === this.asked) this.isLoading = false;
    byId('jobs-refresh').hidden = !this.isCostly;
  }

  showPeriods({ kvs, next, requestsCount }) {
    // As in `hraft once --show`, any value with a digit counts as a period.
    const checkpoints = kvs.filter(({ key, value }) => JOB_SUFFIX.test(key) && /\d/.test(value));
    this.periods = new Map(checkpoints.map((checkpoint) => [checkpoint.key, beginningOf(checkpoint)]));
    this.hasAllPeriods = !next;
    this.isCostly = requestsCount > 1;
    byId('jobs-more').hidden = !next;
    const count = `${next ? 'The first ' : ''}${countOf(checkpoints.length, 'job', 'jobs')} with a completed period`;
    const time = this.isCostly ? `, as of ${timeOf(new Date())}` : '';
    say(byId('jobs-note'), `${count}${time}.${checkpoints.length ? ` ${LIMITS}` : ''}`);
    this.show();
  }

  showHolders(locks, isComplete) {
    const jobLocks = locks.filter(({ kind, name }) => kind === 'lock' && JOB_SUFFIX.test(name));
    this.holders = new Map(jobLocks.map(({ name, holder }) => [name, holder]));
    this.hasAllHolders = isComplete;
    this.show();
  }

  show() {
    const keys = [...this.periods.keys(), ...this.holders.keys()].sort();
    this.rows = showRows('job-list', this.rows, keys, (key) => key, () => this.row());
  }

  row() {
    const link = make('a');
    const period = cell('Last completed period');
    const running = cell('Running now');
    const update = (key) => {
      const job = key.replace(JOB_SUFFIX, '');
      if (this.periods.has(key)) link.href = fragmentOf({ name: { key: `${job}/` } }, { key });
      else link.removeAttribute('href');
      say(link, shownKey({ key: job }));
      if (this.periods.has(key)) say(period, this.periods.get(key));
      else say(period, this.hasAllPeriods ? 'none' : 'unknown');
      if (this.holders.has(key)) say(running, holderName(this.holders.get(key)));
      else say(running, this.hasAllHolders ? 'no' : 'unknown');
    };
    return { element: make('tr', {}, make('th', { scope: 'row', className: 'mono' }, link), period, running), update };
  }
}
