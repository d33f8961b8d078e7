// Connections to the proxies. Each request has one to itself, so that no renewal queues behind a waiter.
import { Redis } from 'ioredis';

/** Milliseconds after which a proxy counts as silent. */
export const TIMEOUT = 2_000;
export const RETRY_DELAY = 100;
const IDLE_CONNECTIONS = 16;

/**
 * Whether a retry may succeed.
 * @param {any} error
 */
export function isTransient(error) {
  return error?.name !== 'ReplyError' || /NOQUORUM|UPSTREAMDOWN|shutting down|max number/.test(error.message);
}

export class Proxies {
  current = 0;
  isClosed = false;
  /** @type {Set<Redis>} */
  #all = new Set();
  #idle;
  #urls;
  #options;

  /**
   * @param {string[]} urls
   * @param {import('ioredis').RedisOptions} options
   */
  constructor(urls, options) {
    if (urls.length === 0) throw new RangeError('name at least one proxy');
    this.count = urls.length;
    this.#urls = urls;
    this.#options = options;
    this.#idle = urls.map(() => /** @type {Redis[]} */ ([]));
  }

  /**
   * Sends a command to one proxy. A timeout or abort closes the connection, which cancels a wait.
   * @param {number} index
   * @param {number} timeout
   * @param {(string | number)[]} words
   * @param {AbortSignal} [signal]
   * @returns {Promise<any>}
   */
  async send(index, timeout, [name, ...words], signal) {
    signal?.throwIfAborted();
    const redis = this.#connection(index % this.count);
    /** @type {(error?: unknown) => void} */
    let fail = () => {};
    const failed = new Promise((_, reject) => (fail = reject));
    const abort = () => fail(signal?.reason);
    const timer = setTimeout(() => fail(new Error(`no reply from the proxy within ${timeout} ms`)), timeout);
    signal?.addEventListener('abort', abort);
    redis.on('error', fail);
    try {
      const reply = await Promise.race([redis.call(String(name), words), failed]);
      this.current = index % this.count;
      if (this.#idle[this.current].push(redis) > IDLE_CONNECTIONS) this.#idle[this.current].shift()?.disconnect();
      return reply;
    } catch (error) {
      redis.disconnect();
      throw error;
    } finally {
      clearTimeout(timer);
      signal?.removeEventListener('abort', abort);
      redis.off('error', fail);
    }
  }

  /**
   * Tries each proxy, and the first again, in case its connection was stale.
   * @param {(string | number)[]} words
   */
  async ask(words) {
    const first = this.current;
    for (let failures = 0; ; failures++) {
      try {
        return await this.send(first + failures, TIMEOUT, words);
      } catch (error) {
        if (!isTransient(error) || failures === this.count) throw error;
      }
    }
  }

  close() {
    this.isClosed = true;
    for (const redis of this.#all) redis.disconnect();
  }

  /** @param {number} index */
  #connection(index) {
    if (this.isClosed) throw new Error('the client is closed');
    for (let idle; (idle = this.#idle[index].pop()); ) {
      if (idle.status === 'ready') return idle;
    }
    const redis = new Redis(this.#urls[index], {
      ...this.#options,
      protocol: 2,
      replyMapping: 'legacy',
      enableReadyCheck: false,
      disableClientInfo: true,
      disconnectTimeout: 0,
      retryStrategy: () => null,
    });
    this.#all.add(redis);
    return redis.on('error', () => {}).on('end', () => this.#all.delete(redis));
  }
}
