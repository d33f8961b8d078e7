// One pipelined connection to a proxy.
'use strict';
const { Redis } = require('ioredis');

/** @typedef {(string | number)[]} Words */
/** @typedef {{ limit: number, connectLimit: number, words: () => Words, resolve: (reply: any) => void,
 *   reject: (error: unknown) => void }} Call */

/** Milliseconds after which a proxy counts as silent. */
const TIMEOUT = 2_000;

const now = () => performance.now();

/** The proxy could not be reached, so the request has had no effect. */
class Unsent {
  /** @param {unknown} error */
  constructor(error) {
    this.error = error;
  }
}

/** Applications share one object of options among their connections. These would change what a lock's commands do. */
const FIXED = /** @type {const} */ ({
  protocol: 2,
  replyMapping: 'legacy',
  stringNumbers: false,
  lazyConnect: false,
  enableReadyCheck: false,
  enableOfflineQueue: true,
  enableAutoPipelining: false,
  disableClientInfo: true,
  commandTimeout: undefined,
  socketTimeout: undefined,
  disconnectTimeout: 0,
  reconnectOnError: null,
  retryStrategy: () => null,
});

/** Connects on demand. A reply that is overdue fails all requests in flight, and closes the connection. */
class Line {
  /** @type {Redis | undefined} */
  #redis;
  /** @type {Call[]} */
  #queued = [];
  /** @type {Set<Call>} */
  #inFlight = new Set();
  /** @type {NodeJS.Timeout | undefined} */
  #overdue;
  /** @type {(() => void) | undefined} */
  #onRetired;
  #isWriteDue = false;
  #url;
  #options;

  /**
   * @param {string} url
   * @param {import('ioredis').RedisOptions} options
   */
  constructor(url, options) {
    this.#url = url;
    this.#options = options;
  }

  get isOpen() {
    return this.#redis !== undefined;
  }

  /** Whether the socket is connected, even if TLS or the proxy has not answered. */
  get hasPeer() {
    return this.#redis?.stream?.remoteAddress !== undefined;
  }

  /**
   * @param {number} limit Milliseconds that the reply may take after the one before.
   * @param {() => Words} words Is called when the command is sent.
   * @param {number} connectLimit Milliseconds that connecting may take.
   * @returns {Promise<any>}
   */
  send(limit, words, connectLimit = limit) {
    return new Promise((resolve, reject) => {
      this.#redis ??= this.#connect();
      this.#queued.push({ limit, connectLimit, words, resolve, reject });
      if (!this.#overdue) this.#setDeadline();
      this.#scheduleWrite();
    });
  }

  /**
   * Closes the connection, which cancels a wait at the proxy.
   * @param {unknown} error
   */
  close(error = new Error('the connection was closed')) {
    this.#redis?.disconnect();
    this.#redis = undefined;
    for (const call of this.#inFlight) call.reject(error);
    for (const call of this.#queued.splice(0)) call.reject(new Unsent(error));
    this.#inFlight.clear();
    this.#setDeadline();
    this.#onRetired?.();
  }

  /**
   * Closes the connection once its requests have their replies.
   * @param {() => void} onClosed
   */
  retire(onClosed) {
    this.#onRetired = onClosed;
    this.#closeIfDone();
  }

  #closeIfDone() {
    if (this.#onRetired && this.#inFlight.size === 0 && this.#queued.length === 0) this.close();
  }

  /** @type {(call: Call, report: (outcome: unknown) => void, outcome: unknown) => void} */
  #settle(call, report, outcome) {
    if (!this.#inFlight.delete(call)) return;
    report(outcome);
    this.#setDeadline();
    this.#closeIfDone();
  }

  #connect() {
    const redis = new Redis(this.#url, { ...this.#options, ...FIXED });
    const fail = (/** @type {unknown} */ error) => void (redis === this.#redis && this.close(error));
    redis.on('error', fail).on('end', () => fail(new Error('the proxy has closed the connection')));
    return redis.on('ready', () => this.#scheduleWrite());
  }

  /** A system call costs more than the rest of a request, so the requests of one tick share it. */
  #scheduleWrite() {
    if (this.#isWriteDue) return;
    this.#isWriteDue = true;
    process.nextTick(() => this.#write());
  }

  #write() {
    this.#isWriteDue = false;
    const redis = this.#redis;
    if (redis?.status !== 'ready') return;

    const wasIdle = this.#inFlight.size === 0;
    redis.stream.cork();
    for (const call of this.#queued.splice(0)) {
      const [name, ...words] = call.words();
      this.#inFlight.add(call);
      redis.call(String(name), words).then(
        (reply) => this.#settle(call, call.resolve, reply),
        (error) => this.#settle(call, call.reject, error),
      );
    }
    redis.stream.uncork();
    if (wasIdle) this.#setDeadline();
  }

  #setDeadline() {
    clearTimeout(this.#overdue);
    const limit = this.#inFlight.values().next().value?.limit ?? this.#queued[0]?.connectLimit;
    const expire = () => {
      // Replies that have arrived while the event loop was blocked are read first.
      setImmediate(() => timer === this.#overdue && this.close(new Error(`no reply from the proxy within ${limit} ms`)));
    };
    const timer = (this.#overdue = limit === undefined ? undefined : setTimeout(expire, limit));
  }
}

exports.Line = Line;
exports.TIMEOUT = TIMEOUT;
exports.Unsent = Unsent;
exports.now = now;
