// The requests for one key that take turns on a shared connection.
'use strict';

/** @typedef {import('./line.js').Line} Line */

/**
 * A queued request. It gets a spare connection, or `undefined` for the shared one.
 * @typedef {{ crowd: Crowd, isOver: boolean, resolve: (spare?: Line) => void, reject: (error: unknown) => void }} Turn
 */

/** Milliseconds after which a reply is slow enough to be worth a further connection. */
const SLOW_REPLY = 50;

/**
 * The proxy runs a connection's commands for one key in turn, and a command that has been sent cannot move.
 *
 * So rivals queue here, where a spare connection can still take them. As in TCP's slow start, each fast reply admits two
 * to the shared connection. While replies are slow, it has one at a time.
 */
class Crowd {
  inFlight = 0;
  isSlow = false;
  /** @type {Turn[]} */
  #queue = [];
  /** @type {NodeJS.Timeout | undefined} */
  #timer;
  #spares;

  /**
   * @param {string[]} keys
   * @param {string} holder The owner or token of the first request. Its further requests do not queue.
   * @param {{ want: (turn: Turn) => void }} spares
   */
  constructor(keys, holder, spares) {
    this.keys = keys;
    this.holder = holder;
    this.#spares = spares;
  }

  /**
   * Queues a request. It counts as in flight once it is admitted.
   * @returns {Promise<Line | undefined>}
   */
  join() {
    return new Promise((resolve, reject) => {
      const turn = { crowd: this, isOver: false, resolve, reject };
      this.#queue.push(turn);
      if (this.isSlow) this.#spares.want(turn);
      this.#watch();
    });
  }

  /**
   * Ends a request that was in flight for `time`, and admits its successors.
   * @param {number} time
   */
  leave(time) {
    this.inFlight--;
    clearTimeout(this.#timer);
    this.#timer = undefined;

    if (time < SLOW_REPLY) {
      this.isSlow = false;
      this.#admit(2);
    } else {
      this.#admit(this.inFlight > 0 ? 0 : 1);
      this.#onSlow();
    }
    this.#watch();
  }

  /**
   * Fails the queued requests, which would otherwise each wait for a timeout of their own.
   * @param {unknown} error
   */
  fail(error) {
    for (let turn = this.#next(); turn; turn = this.#next()) turn.reject(error);
  }

  /** @param {number} count */
  #admit(count) {
    for (let admitted = 0; admitted < count; admitted++) {
      const turn = this.#next();
      if (!turn) return;
      this.inFlight++;
      turn.resolve();
    }
  }

  /** Removes the first request that has not moved to a spare. */
  #next() {
    while (this.#queue[0]?.isOver) this.#queue.shift();
    const turn = this.#queue.shift();
    if (turn) turn.isOver = true;
    return turn;
  }

  #watch() {
    if (this.#queue.length > 0 && !this.isSlow) this.#timer ??= setTimeout(() => this.#onSlow(), SLOW_REPLY);
  }

  #onSlow() {
    if (this.isSlow) return;
    this.isSlow = true;
    for (const turn of this.#queue) this.#spares.want(turn);
  }
}

exports.Crowd = Crowd;
