// One term of a lock, from its request to its release.
import { randomBytes } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';
import { RETRY_DELAY, TIMEOUT, isTransient } from './proxies.js';

export class NotAcquiredError extends Error {
  name = 'NotAcquiredError';
}

export class LockLostError extends Error {
  name = 'LockLostError';
}

const LONGEST_WAIT = 10_000;

const now = () => performance.now();

export class Term {
  /** @type {number | undefined} */
  fence;
  isReleased = false;
  #controller = new AbortController();
  #token = '';
  #until = 0;
  #proxies;
  #keys;
  #ttl;

  /**
   * @param {import('./proxies.js').Proxies} proxies
   * @param {string[]} keys
   * @param {string} label
   * @param {import('./types.js').LockOptions} options
   */
  constructor(proxies, keys, label, { ttl = 30_000, fence, shared, permits }) {
    this.#proxies = proxies;
    this.#keys = keys;
    this.#ttl = ttl;
    this.mode = [fence ? 'FENCE' : [], shared ? 'SHARED' : [], permits === undefined ? [] : ['PERMITS', permits]].flat();
    // Being unique, the owner lets a retry take over a grant whose reply was lost.
    this.owner = `${label}#${randomBytes(8).toString('hex')}`;
    // A blocked event loop runs no timer, so every check reads the clock.
    this.signal = Object.defineProperties(this.#controller.signal, {
      aborted: { get: () => !this.#isHeld() },
      throwIfAborted: {
        value: () => {
          if (!this.#isHeld()) throw this.signal.reason;
        },
      },
    });
  }

  /** @param {import('./types.js').LockOptions} options */
  async acquire({ wait = Infinity, signal }) {
    const giveUp = now() + wait;
    const first = this.#proxies.current;
    for (let failures = 0; ; ) {
      const sent = now();
      // Short waits keep the place in the queue, reveal a silent proxy, and leave most of the validity.
      const slice = Math.ceil(Math.max(0, Math.min(giveUp - sent, this.#ttl / 4, LONGEST_WAIT)));
      const words = [...this.#command('LOCK'), this.#ttl, 'OWNER', this.owner, 'WAIT', slice, ...this.mode];
      // Waiters back off, or their reconnects would keep a slow proxy too busy for renewals.
      const backoff = 2 ** Math.min(Math.floor(failures / this.#proxies.count), 3);
      try {
        const grant = await this.#proxies.send(first + failures, slice + TIMEOUT * backoff, words, signal);
        if (grant) [this.#token, this.#until, this.fence] = [grant[0], sent + grant[1], grant[2]];
      } catch (error) {
        const isOver = ++failures > this.#proxies.count && now() >= giveUp;
        if (isOver || !isTransient(error) || signal?.aborted || this.#proxies.isClosed) throw error;
        await sleep(RETRY_DELAY * backoff * (1 + Math.random()));
        continue;
      }
      if (now() < this.#until) return void this.#keep();
      if (now() >= giveUp) throw new NotAcquiredError(`another client holds ${this.#keys.join(', ')}`);
    }
  }

  async release() {
    this.isReleased = true;
    this.#end();
    // A lock that cannot be released expires.
    if (this.#token) await this.#proxies.ask([...this.#command('UNLOCK'), this.#token]).catch(() => {});
  }

  #isHeld() {
    if (this.#until > 0 && now() >= this.#until) this.#end();
    return this.#until > 0;
  }

  #end() {
    this.#until = 0;
    this.#controller.abort(new LockLostError(`the lock on ${this.#keys.join(', ')} has ended`));
  }

  /** @param {number} time */
  #pause(time) {
    return sleep(Math.max(0, time), undefined, { signal: this.signal, ref: false }).catch(() => {});
  }

  /** Asks one proxy after another, without giving up on a slow one, until the lock is renewed or lost. */
  async #keep() {
    while (this.#isHeld()) {
      await this.#pause(this.#until - (this.#ttl * 2) / 3 - now());
      const before = this.#until;
      for (let index = this.#proxies.current; this.#isHeld() && this.#until === before; index++) {
        const patience = Math.max(0, Math.min(this.#ttl / 10, before - now()));
        await Promise.race([this.#extend(index), sleep(patience, undefined, { ref: false })]);
      }
    }
  }

  /** @param {number} index */
  async #extend(index) {
    const sent = now();
    const left = Math.max(0, Math.floor(this.#until - sent));
    const words = [...this.#command('EXTEND'), this.#token, this.#ttl];
    try {
      const validity = await this.#proxies.send(index, left, [...words, 'WITHIN', left]).catch((error) => {
        if (isTransient(error)) throw error;
        // A proxy of version 0.4 lacks WITHIN.
        return this.#proxies.send(index, left, words);
      });
      if (validity === null) this.#end();
      else if (this.#isHeld()) this.#until = Math.max(this.#until, sent + validity);
    } catch {
      await this.#pause(RETRY_DELAY);
    }
  }

  /** @param {string} verb */
  #command(verb) {
    return this.#keys.length === 1 ? [`R${verb}`, ...this.#keys] : [`RM${verb}`, this.#keys.length, ...this.#keys];
  }
}
