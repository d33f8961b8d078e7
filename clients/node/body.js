// The callbacks that run under one term, and which further calls may join them.
'use strict';
const { setImmediate: nextTurn } = require('node:timers/promises');
const { now, warn, warnOnce, within } = require('./proxies.js');
const { awaitDetector } = require('./stack.js');

/** @typedef {import('./request.js').Request} Request */

const LONGEST_POLL = 250;
const WARNING_DELAY = 5_000;

let bodies = 0;

/** @param {Request} request */
const nestingWarning = ({ keys }) =>
  `a nested call waits for its own lock on ${keys.join(', ')}, which the callback that started it holds. ` +
  'This happens under a NestJS interceptor, or another wrapper that hides the `await`. ' +
  'Pass `reentrant: true` to join that lock, or `reentrant: false` to wait. Omitting it is deprecated';

/** One run of a callback. */
class Body {
  /** The name of the function that awaits the callback. */
  #frame = `redlockBody${++bodies}`;
  /** Settles when the calls that have joined this body have ended. */
  #joined = Promise.resolve();
  #hasReturned = false;
  #markReturned = () => {};
  #returned = new Promise((resolve) => (this.#markReturned = () => resolve(undefined)));

  /**
   * @param {import('./term.js').Term} term
   * @param {Request} request
   * @param {Body} [outer]
   */
  constructor(term, request, outer) {
    this.term = term;
    this.request = request;
    this.outer = outer;
  }

  /**
   * Settles once the callback and all calls that have joined it have ended.
   * @template T
   * @param {(term: any) => T | Promise<T>} work
   */
  async run(work) {
    try {
      this.term.signal.throwIfAborted();
      return await { [this.#frame]: async () => await work(this.term) }[this.#frame]();
    } finally {
      this.#hasReturned = true;
      this.#markReturned();
      await this.#joined;
    }
  }

  /**
   * Runs `work` under this body's term, after the calls that have joined it before. Readers do not take turns.
   * @template T
   * @param {() => Promise<T>} work
   */
  async join(work) {
    const before = this.#joined;
    let markEnded = () => {};
    // The promise of `work` must have only one consumer, or V8's async stack trace ends at it.
    const ended = new Promise((resolve) => (markEnded = () => resolve(undefined)));
    this.#joined = before.then(() => ended);
    try {
      if (!this.request.isShared) await before;
      return await work();
    } finally {
      markEnded();
    }
  }

  /**
   * Calls `admit` with the innermost body that has not returned, if there is one.
   * @template T
   * @param {(body: Body) => T} admit
   * @returns {{ admitted: T } | undefined}
   */
  admit(admit) {
    return this.#hasReturned ? this.outer?.admit(admit) : { admitted: admit(this) };
  }

  /**
   * Waits until this body awaits the caller, and then calls `admit`, or until the body has returned. Any other caller,
   * such as an event listener, would run beside it.
   * @template T
   * @param {Request} request
   * @param {(body: Body) => T} admit
   * @returns {Promise<{ admitted: T } | undefined>}
   */
  async admitIfAwaited(request, admit, isAwaitedBy = awaitDetector()) {
    const [began, areReaders] = [now(), this.request.isShared && request.isShared];
    let hasWarned = false;
    // The callers must have reached their `await` first.
    for (await nextTurn(); !this.#hasReturned; await within(this.#returned, Math.min(now() - began, LONGEST_POLL))) {
      if (areReaders || isAwaitedBy(this.#frame)) return { admitted: admit(this) };
      if (request.signal?.aborted || now() >= request.giveUp) {
        // The error alone would point to another client.
        if (!hasWarned) warnOnce('nesting', nestingWarning(request));
        request.signal?.throwIfAborted();
        throw request.refusal();
      }
      if (!hasWarned && (hasWarned = now() > began + WARNING_DELAY)) warn(nestingWarning(request));
    }
    return await this.outer?.admitIfAwaited(request, admit, isAwaitedBy);
  }
}

module.exports = { Body };
