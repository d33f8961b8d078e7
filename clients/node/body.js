// The callbacks that run under one term, and the order of the calls that join them.
'use strict';

/** @typedef {import('./request.js').Request} Request */

/** One run of a callback. */
class Body {
  /** Settles when the calls that have joined this body have ended. */
  #joined = Promise.resolve();
  #hasReturned = false;

  /**
   * @param {import('./term.js').Term} term
   * @param {Request} request
   * @param {Body} [outer]
   */
  constructor(term, request, outer) {
    this.term = term;
    this.request = request;
    this.outer = outer;
    term.addBody();
  }

  /**
   * Settles once the callback and all calls that have joined it have ended.
   * @template T
   * @param {(term: any) => T | Promise<T>} work
   */
  async run(work) {
    try {
      this.term.throwIfEnded();
      return await work(this.term);
    } finally {
      this.#hasReturned = true;
      this.term.removeBody();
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
    const result = (this.request.isShared ? Promise.resolve() : before).then(work);
    this.#joined = Promise.allSettled([before, result]).then(() => {});
    return result;
  }

  /**
   * Returns the innermost body that has not returned, if there is one.
   * @returns {Body | undefined}
   */
  running() {
    return this.#hasReturned ? this.outer?.running() : this;
  }
}

exports.Body = Body;
