// The metrics of the last ten minutes, for the charts. They are saved in sessionStorage, so they survive a page reload.

const KEPT_MS = 600_000;

export class History {
  // Each point is an array: the time in milliseconds, then the values.
  constructor(clusterId) {
    const name = `hraft ${clusterId}`;
    this.points = [];
    try {
      this.points = JSON.parse(sessionStorage.getItem(name)) ?? [];
      addEventListener('pagehide', () => sessionStorage.setItem(name, JSON.stringify(this.points)));
    } catch {
      // The browser does not allow storage for this page.
    }
  }

  add(...values) {
    const now = Date.now();
    this.points = [...this.points.filter(([at]) => at > now - KEPT_MS && at <= now), [now, ...values]];
  }
}
