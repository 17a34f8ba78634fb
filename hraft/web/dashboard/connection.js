// The connection to a node's event stream. It has a timeout, because after a network failure the connection stays open although
// no events arrive.

// The node sends an update each second. The connection counts as lost after three updates are missed.
const SILENCE_MS = 3500;
const RETRY_MS = 2000;

export class Connection {
  // `on` contains the callbacks: one for each message type (`figures` and `happenings`), and `connected()`, `disconnected(reason,
  // lastHeard)` and `joining(problem)`.
  constructor(on) {
    this.on = on;
    this.isConnected = false;
    this.reason = null;
    this.lastHeard = null;
    setInterval(() => this.check(), 500);
  }

  open() {
    this.source?.close();
    this.openedAt = Date.now();
    const source = (this.source = new EventSource('v1/events'));
    for (const kind of ['figures', 'happenings']) {
      source.addEventListener(kind, (event) => {
        if (source !== this.source) return;
        this.lastHeard = new Date();
        if (!this.isConnected) this.on.connected();
        this.isConnected = true;
        this.reason = null;
        this.on[kind](JSON.parse(event.data));
      });
    }
    source.addEventListener('error', (event) => {
      if (source !== this.source) return;
      // An error event with data was sent by the node. Without data, the connection was lost or refused.
      if (event.data) this.disconnect(JSON.parse(event.data).detail);
      else if (source.readyState === EventSource.CLOSED) this.findReason();
      else this.disconnect('this node does not respond');
    });
  }

  // EventSource does not report why it was refused, so send an ordinary request to find out.
  async findReason() {
    try {
      const response = await fetch('v1/status', { cache: 'no-store' });
      if (response.ok) return;
      const problem = await response.json().catch(() => ({}));
      if (problem.code === 'joining') {
        this.isConnected = false;
        this.reason = null;
        this.on.joining(problem);
        return;
      }
      const words = {
        401: 'authentication is required: reload the page to log in',
        403: 'you do not have permission to see this page',
      }[response.status];
      this.disconnect(words ?? problem.detail ?? `the node responded with status ${response.status}`);
    } catch {
      this.disconnect('this node does not respond');
    }
  }

  check() {
    const now = Date.now();
    const silence = now - Math.max(this.lastHeard?.getTime() ?? 0, this.openedAt);
    if (this.isConnected && silence > SILENCE_MS) this.disconnect('no data from this node for some seconds');
    const isDead = this.source.readyState === EventSource.CLOSED ? now - this.openedAt > RETRY_MS : silence > 2 * SILENCE_MS;
    if (isDead) this.open();
  }

  disconnect(reason) {
    this.isConnected = false;
    if (reason !== this.reason) this.on.disconnected(reason, this.lastHeard);
    this.reason = reason;
  }
}
