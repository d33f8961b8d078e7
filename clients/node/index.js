// Self-renewing locks and leader election on redlock-proxy. types.d.ts documents the interface.
'use strict';
const { AsyncLocalStorage } = require('node:async_hooks');
const { hostname } = require('node:os');
const { setTimeout: sleep } = require('node:timers/promises');
const { Body } = require('./body.js');
const { resume } = require('./handover.js');
const { TIMEOUT, now } = require('./line.js');
const { Proxies, RETRY_DELAY, isTransient } = require('./proxies.js');
const { Acquisition, NotAcquiredError, Request } = require('./request.js');
const { LockLostError, Term } = require('./term.js');

/** @typedef {import('./types.js').Client} Interface */
/** @typedef {import('./types.js').LockOptions} LockOptions */

const POLL_INTERVAL = 500;

const THIS_PROCESS = `${hostname()}:${process.pid}`;

/** @param {Request} request */
const nestingError = ({ keys }) =>
  new Error(
    `a nested call for the lock on ${keys.join(', ')} needs the option \`reentrant\`, on the call or on the client. ` +
      'Pass `reentrant: true` to join that lock if the callback that holds it awaits the call, or `reentrant: false` to wait for it',
  );

/** @implements {Interface} */
class Client {
  /** @type {AsyncLocalStorage<Map<string, Body>>} */
  #entered = new AsyncLocalStorage();
  #proxies;
  #reentrant;

  /** @param {import('./types.js').ClientOptions} [options] */
  constructor(urls = ['redis://127.0.0.1:6379'], options) {
    const { reentrant, ...redisOptions } = options ?? {};
    this.#proxies = new Proxies(urls, redisOptions);
    this.#reentrant = reentrant;
  }

  /**
   * @template T
   * @param {string | string[]} keys
   * @param {(lock: any) => T | Promise<T>} work
   * @param {LockOptions} [options]
   */
  lock(keys, work, options = {}) {
    return this.#hold(new Request([keys].flat(), THIS_PROCESS, options), work);
  }

  /**
   * @param {string | string[]} keys
   * @param {LockOptions} [options]
   * @returns {Promise<any>}
   */
  acquire(keys, options = {}) {
    return this.#acquire(new Request([keys].flat(), THIS_PROCESS, options));
  }

  /** @type {Interface['resume']} */
  async resume(keys, token, options = {}) {
    const request = new Request([keys].flat(), THIS_PROCESS, options);
    const grant = await resume(this.#proxies, request, token);
    if (grant) return new Term(this.#proxies, request, grant);

    const causes = 'it was released or has expired, or the token is wrong';
    throw new LockLostError(`this token does not hold the lock on ${request.keys.join(', ')}: ${causes}`);
  }

  /** @type {Interface['campaign']} */
  campaign(election, value, work, options = {}) {
    return this.#hold(new Request([election], value, { ...options, fence: true }), work);
  }

  /** @type {Interface['leader']} */
  async leader(election) {
    for (const giveUp = now() + TIMEOUT; ; await sleep(RETRY_DELAY)) {
      const reply = await this.#proxies.ask(['RINSPECT', election]);
      const fields = new Map();
      while (reply.length > 0) fields.set(reply.shift(), reply.shift());
      const state = fields.get('state');
      if (state === 'held') return (fields.get('owner') ?? '').replace(/#[^#]*$/, '');
      if (state === 'free' && !fields.has('incomplete')) return null;
      if (now() >= giveUp) throw new Error(`the primaries cannot tell who holds ${election}: it is ${state}`);
    }
  }

  /** @type {Interface['observe']} */
  async *observe(election, { signal } = {}) {
    for (let last; !this.#proxies.closing.aborted; await sleep(POLL_INTERVAL, undefined, { signal })) {
      const leader = await this.leader(election).catch((error) => {
        if (!isTransient(error)) throw error;
      });
      if (leader !== undefined && leader !== last) yield (last = leader);
    }
  }

  close() {
    void this.#proxies.close();
  }

  /** @param {Request} request */
  async #acquire(request) {
    return new Term(this.#proxies, request, await new Acquisition(this.#proxies, request).run());
  }

  /**
   * @template T
   * @param {Request} request
   * @param {(lock: any) => T | Promise<T>} work
   * @returns {Promise<T>}
   */
  async #hold(request, work) {
    const name = JSON.stringify([...request.keys].sort());
    const entered = this.#entered.getStore();
    const run = async (/** @type {Body} */ body) => {
      const result = await this.#entered.run(new Map(entered).set(name, body), () => body.run(work));
      body.term.throwIfLost();
      return result;
    };

    const reentrant = request.reentrant ?? this.#reentrant;
    const outer = reentrant === false ? undefined : entered?.get(name)?.running();
    if (outer) {
      // A call that the callback awaits must join, and any other must wait. Only the caller knows which this is, and
      // only for readers it does not matter.
      if (!reentrant && !(outer.request.isShared && request.isShared)) throw nestingError(request);
      if (outer.request.mode.join() !== request.mode.join()) {
        throw new Error('the caller already holds the lock with other options');
      }
      const body = new Body(outer.term, request, outer);
      return await outer.join(() => run(body));
    }

    const term = await this.#acquire(request);
    try {
      return await run(new Body(term, request));
    } finally {
      await term.end();
    }
  }
}

exports.Client = Client;
exports.LockLostError = LockLostError;
exports.NotAcquiredError = NotAcquiredError;
