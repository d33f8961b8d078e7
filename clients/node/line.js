// One pipelined connection to a proxy.
'use strict';
const { Redis } = require('ioredis');

/** @typedef {(string | number)[]} Words */
/** @typedef {{ limit: number, connectLimit: number, words: () => Words, resolve: (reply: any) => void,
 *   reject: (error: unknown) => void }} Call */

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
      if (this.#redis.status === 'ready') this.#write(this.#redis);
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

  /** @param {Call} call */
  #settle(call) {
    if (!this.#inFlight.delete(call)) return;
    this.#setDeadline();
    this.#closeIfDone();
  }

  #connect() {
    const redis = new Redis(this.#url, { ...this.#options, ...FIXED });
    const fail = (/** @type {unknown} */ error) => void (redis === this.#redis && this.close(error));
    redis.on('error', fail).on('end', () => fail(new Error('the proxy has closed the connection')));
    return redis.on('ready', () => void (redis === this.#redis && this.#write(redis)));
  }

  /** @param {Redis} redis */
  #write(redis) {
    for (const call of this.#queued.splice(0)) {
      const [name, ...words] = call.words();
      this.#inFlight.add(call);
      if (call.connectLimit < call.limit) this.#setDeadline();
      redis.call(String(name), words).finally(() => this.#settle(call)).then(call.resolve, call.reject);
    }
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

module.exports = { Line, Unsent };
