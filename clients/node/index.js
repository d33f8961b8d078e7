// Self-renewing locks and leader election on redlock-proxy. types.d.ts documents the interface.
import { AsyncLocalStorage } from 'node:async_hooks';
import { hostname } from 'node:os';
import { setTimeout as sleep } from 'node:timers/promises';
import { Proxies, isTransient } from './proxies.js';
import { Term } from './term.js';

export { LockLostError, NotAcquiredError } from './term.js';

/** @typedef {import('./types.js').Client} Interface */

const POLL_INTERVAL = 500;

/** @implements {Interface} */
export class Client {
  /** @type {AsyncLocalStorage<Map<string, Term>>} */
  #entered = new AsyncLocalStorage();
  #proxies;

  constructor(urls = ['redis://127.0.0.1:6379'], options = {}) {
    this.#proxies = new Proxies(urls, options);
  }

  /** @type {Interface['lock']} */
  lock(keys, work, options = {}) {
    return this.#hold([keys].flat(), `${hostname()}:${process.pid}`, work, options);
  }

  /** @type {Interface['campaign']} */
  campaign(election, value, work, options = {}) {
    return this.#hold([election], value, work, { ...options, fence: true });
  }

  /** @type {Interface['observe']} */
  async *observe(election, { signal } = {}) {
    for (let last; !this.#proxies.isClosed; await sleep(POLL_INTERVAL, undefined, { signal })) {
      /** @type {(string | null)[]} */
      const reply = await this.#proxies.ask(['RINSPECT', election]).catch((error) => {
        if (!isTransient(error)) throw error;
        return [];
      });
      const [state, owner] = ['state', 'owner'].map((name) => reply[reply.indexOf(name) + 1]);
      const leader = state === 'held' ? (owner ?? '').replace(/#[^#]*$/, '') : null;
      if ((state === 'held' || state === 'free') && leader !== last) yield (last = leader);
    }
  }

  close() {
    this.#proxies.close();
  }

  /**
   * @template T
   * @param {string[]} keys
   * @param {string} label
   * @param {import('./types.js').Work<T>} work
   * @param {import('./types.js').LockOptions} options
   */
  async #hold(keys, label, work, options) {
    const name = JSON.stringify([...keys].sort());
    const entered = new Map(this.#entered.getStore());
    const own = new Term(this.#proxies, keys, label, options);
    // A callback can outlive the lock under which it was scheduled.
    const outer = entered.get(name);
    const term = outer && !outer.isReleased ? outer : own;
    if (term.mode.join() !== own.mode.join()) throw new Error('the caller already holds the lock with other options');
    try {
      if (term === own) await own.acquire(options);
      term.signal.throwIfAborted();
      const result = await this.#entered.run(entered.set(name, term), work, term);
      term.signal.throwIfAborted();
      return result;
    } finally {
      await own.release();
    }
  }
}
