// A stream of server-sent events that knows when its data is stale. A frozen node causes no connection error, so only
// the absence of its heartbeats shows that the page must stop presenting its data as current.

export const SILENT_S = 12; // the node sends a heartbeat every 5 seconds
const BROKEN_S = 3; // the shorter limit that applies after a connection error
const RECONNECT_S = 2; // similar to the browser's own reconnection delay

const secondsSince = (at) => (performance.now() - at) / 1000;

export class Feed {
  /** `handleMessage(data, isFirst)` gets each message. The first one of a connection begins a complete state. */
  constructor(path, handleMessage) {
    this.path = path;
    this.handleMessage = handleMessage;
    this.receivedAt = performance.now();
    this.isBroken = false;
    this.connect();
  }

  connect() {
    this.source?.close();
    this.source = new EventSource(this.path);
    this.triedAt = performance.now();
    let isFirst = true;
    this.source.onopen = () => (isFirst = true);
    this.source.onerror = () => (this.isBroken = true);
    this.source.onmessage = (message) => {
      this.receivedAt = performance.now();
      this.isBroken = false;
      this.handleMessage(JSON.parse(message.data), isFirst);
      isFirst = false;
    };
  }

  /** The seconds since the latest message. */
  get silence() {
    return secondsSince(this.receivedAt);
  }

  get isStale() {
    return this.silence > (this.isBroken ? BROKEN_S : SILENT_S);
  }

  /**
   * Reconnect if necessary; call this regularly. The browser does so by itself, except after an HTTP error such as a
   * proxy’s 502, or when an open connection goes silent, as after a laptop has slept.
   */
  keepConnected() {
    const waited = secondsSince(this.triedAt);
    const isClosed = this.source.readyState === EventSource.CLOSED;
    if ((isClosed && waited > RECONNECT_S) || Math.min(this.silence, waited) > SILENT_S) this.connect();
  }
}
