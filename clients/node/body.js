// The callbacks that run under one term, and which further calls may join them.
'use strict';
const { setImmediate: nextTurn } = require('node:timers/promises');
const { now, warn, within } = require('./proxies.js');

/** @typedef {import('./request.js').Request} Request */

const LONGEST_POLL = 250;
const WARNING_DELAY = 5_000;

let bodies = 0;

/**
 * Returns the current stack. In V8 that goes on with the functions that await the current one.
 * @returns {NodeJS.CallSite[]}
 */
function callers() {
  const { prepareStackTrace, stackTraceLimit } = Error;
  try {
    Object.assign(Error, { stackTraceLimit: Infinity, prepareStackTrace: (/** @type {any[]} */ ...args) => args[1] });
    const { stack } = new Error();
    return Array.isArray(stack) ? stack : [];
  } finally {
    Object.assign(Error, { prepareStackTrace, stackTraceLimit });
  }
}

/**
 * TypeScript and Babel turn async functions into generators for older targets.
 * @param {NodeJS.CallSite} frame
 */
const isGeneratorStep = (frame) => !frame.isToplevel() && (frame.getMethodName() ?? frame.getFunctionName()) === 'next';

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
  join(work) {
    const before = this.#joined;
    const result = this.request.isShared ? work() : before.then(work);
    this.#joined = Promise.allSettled([before, result]).then(() => {});
    return result;
  }

  /**
   * Waits until this body awaits the caller, and then calls `admit`, or until the body has returned. Any other caller,
   * such as an event listener, would run beside it.
   * @template T
   * @param {Request} request
   * @param {(body: Body) => T} admit
   * @param {boolean} isTranspiled Such code shows no `await`, and is taken to have one.
   * @returns {Promise<{ admitted: T } | undefined>}
   */
  async admit(request, admit, isTranspiled = callers().some(isGeneratorStep)) {
    const [began, areReaders] = [now(), this.request.isShared && request.isShared];
    let hasWarned = false;
    // The callers must have reached their `await` first.
    for (await nextTurn(); !this.#hasReturned; await within(this.#returned, Math.min(now() - began, LONGEST_POLL))) {
      const isAwaited = isTranspiled || callers().some((frame) => frame.getFunctionName() === this.#frame);
      if (areReaders || isAwaited) return { admitted: admit(this) };
      request.signal?.throwIfAborted();
      if (now() >= request.giveUp) throw request.refusal();
      if (!hasWarned && (hasWarned = now() > began + WARNING_DELAY)) {
        const advice = 'If that callback waits for the call in turn, it must `await` it';
        warn(`a call waits for ${request.keys.join(', ')}, which the callback that started it holds. ${advice}`);
      }
    }
    return await this.outer?.admit(request, admit, isTranspiled);
  }
}

module.exports = { Body };
