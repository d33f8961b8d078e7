// One term of a lock, from its grant to its release.
'use strict';
const { setTimeout: sleep } = require('node:timers/promises');
const { formatToken } = require('./handover.js');
const { TIMEOUT, now } = require('./line.js');
const { LONGEST_TIMER, RETRY_DELAY, causeOf, warn, within } = require('./proxies.js');
const { release } = require('./request.js');

/** Milliseconds for which a renewal may delay the others. */
const QUICK_RENEWAL = 500;
/** Milliseconds that one request for a renewal may take. With a longer ttl, retries keep the pace of this one. */
const LONGEST_RENEWAL = 60_000;

class LockLostError extends Error {
  name = 'LockLostError';
}

/**
 * Every release needs one. Its stack would be costly, and show only a timer or this package.
 * @param {string} message
 * @param {unknown} cause
 */
function lossError(message, cause) {
  const limit = Error.stackTraceLimit;
  Reflect.set(Error, 'stackTraceLimit', 0);
  const error = new LockLostError(message, cause ? { cause } : undefined);
  Reflect.set(Error, 'stackTraceLimit', limit);
  return error;
}

class Term {
  broken = false;
  #isDetached = false;
  /** The callbacks that run under this term, or wait for their turn. */
  #bodies = 0;
  /** @type {AbortController | undefined} */
  #controller;
  /** @type {LockLostError | undefined} */
  #loss;
  /** @type {any} */
  #lastError;
  /** @type {Promise<unknown> | undefined} */
  #released;
  /** @type {NodeJS.Timeout | undefined} */
  #timer;
  #until = 0;
  #renewAt = 0;
  #limit;
  #token;
  #proxies;
  #request;

  /**
   * @param {import('./proxies.js').Proxies} proxies
   * @param {import('./request.js').Request} request
   * @param {import('./request.js').Grant} grant
   */
  constructor(proxies, request, { owner, token, sent, until, fence }) {
    this.#proxies = proxies;
    this.#request = request;
    this.#token = token;
    this.#limit = now() + request.holdAtMost;
    this.#prolong(sent, until);
    this.owner = owner;
    this.fence = fence;
    proxies.onClosing.add(this.#schedule);
    this.#schedule();
  }

  /** It is created on demand, since that is costly, and brief work does without. */
  get signal() {
    if (this.#controller) return this.#controller.signal;
    this.#controller = new AbortController();
    if (this.#loss) this.#controller.abort(this.#loss);

    // A blocked event loop runs no timer, so every check reads the clock.
    return Object.defineProperties(this.#controller.signal, {
      aborted: { get: () => !this.#isHeld() },
      throwIfAborted: { value: () => this.throwIfEnded() },
    });
  }

  throwIfEnded() {
    if (!this.#isHeld()) throw this.#loss;
  }

  /** A callback that has detached its lock has not lost it. */
  throwIfLost() {
    if (!this.#isDetached) this.throwIfEnded();
  }

  get validity() {
    return this.#isHeld() ? Math.max(0, this.#until - now()) : 0;
  }

  /** Rejects if the lock had ended early. */
  async release() {
    const wasLost = !this.#released && !this.#isHeld();
    await this.end();
    if (wasLost) throw this.#loss;
  }

  /** It throws a loss even if a check has thrown it before, since the block may have caught that. */
  [Symbol.asyncDispose]() {
    return this.release();
  }

  addBody() {
    this.#bodies++;
  }

  removeBody() {
    this.#bodies--;
  }

  detach() {
    if (this.#bodies > 1) {
      throw new Error(`another callback still needs the lock on ${this.#request.keys.join(', ')}: detach it in the outermost one`);
    }
    if (!this.#isHeld()) {
      void this.end();
      throw this.#loss;
    }
    this.#isDetached = true;
    this.#released = Promise.resolve();
    this.#lastError = undefined;
    this.#lose('it was detached');
    return formatToken(this.#token, this.fence);
  }

  /** The release goes on in the background while no proxy answers, or if the caller has a loss to learn of. */
  end() {
    const wasHeld = this.#isHeld();
    if (wasHeld) this.#lastError = undefined;
    const until = this.#until;
    this.#lose('it was released');
    if (!this.#released) {
      const givingBack = this.#proxies.cleanUp(this.#giveBack(until));
      this.#released = wasHeld ? within(givingBack, TIMEOUT) : Promise.resolve();
    }
    return this.#released;
  }

  /** @param {number} until The end of the lock's validity. */
  async #giveBack(until) {
    const { keys } = this.#request;
    const released = await release(this.#proxies, this.#request, this.#token);
    const wasGone = released && released.count < keys.length;
    if (wasGone && !released.isRepeat && now() < until) {
      this.broken = true;
      warn(`the lock on ${keys.join(', ')} was broken before its release: others may have held it`);
    }
  }

  #isHeld() {
    if (this.#until > 0 && now() >= this.#until) {
      this.#lose(this.#until === this.#limit ? 'it has reached the time for which it may be held' : 'its validity has run out');
    }
    return this.#until > 0;
  }

  /** @param {string} why */
  #lose(why) {
    const cause = this.#lastError ?? this.#proxies.closing.reason;
    const message = `the lock on ${this.#request.keys.join(', ')} has ended: ${why}${cause ? ` (${cause.message})` : ''}`;
    this.#until = 0;
    clearTimeout(this.#timer);
    this.#proxies.onClosing.delete(this.#schedule);
    this.#loss ??= lossError(message, cause);
    this.#controller?.abort(this.#loss);
  }

  /**
   * @param {number} sent When the successful request was sent.
   * @param {number} until The end of the validity in its reply.
   */
  #prolong(sent, until) {
    this.#until = Math.min(Math.max(this.#until, until), this.#limit);
    this.#lastError = undefined;
    // A young set cuts a renewal, and may keep the lock for only that long, whatever an earlier reply has promised.
    this.#renewAt = sent + (until - sent) / 3;
  }

  /** The timer keeps the process alive while it holds the lock, unless the client is closed. */
  #schedule = () => {
    clearTimeout(this.#timer);
    if (!this.#isHeld()) return;
    const isClosed = this.#proxies.closing.aborted;
    this.#timer =
      isClosed || this.#until <= this.#renewAt
        ? setTimeout(this.#schedule, Math.max(0, Math.min(this.#until - now(), LONGEST_TIMER)))
        : setTimeout(() => this.#renew().then(this.#schedule), Math.max(0, this.#renewAt - now()));
    if (isClosed) this.#timer.unref();
  };

  /** Asks one proxy after another, without giving up on a slow one, until the lock is renewed or lost. */
  async #renew() {
    const [proxies, due, first] = [this.#proxies, this.#renewAt, this.#proxies.current];
    const patience = Math.min(this.#request.ttl, LONGEST_RENEWAL) / 10;
    const retried = new Set();
    for (let index = first; this.#isHeld() && this.#renewAt === due && !proxies.closing.aborted; index++) {
      const proxy = proxies.at(index);
      const isQuick = index === first || retried.has(proxy);
      if (!isQuick) retried.add(proxy);
      const attempt = this.#extend(index, isQuick).finally(() => isQuick || retried.delete(proxy));
      await within(attempt, Math.max(0, Math.min(patience, this.#until - now())));
      if (this.#until > 0 && this.#renewAt === due) this.#lastError ??= new Error(`no reply from the proxy at ${proxy.name}`);
    }
  }

  /**
   * @param {number} index
   * @param {boolean} isQuick
   */
  async #extend(index, isQuick) {
    const [proxies, sent] = [this.#proxies, now()];
    const longest = isQuick ? QUICK_RENEWAL : LONGEST_RENEWAL;
    const left = () => Math.max(0, Math.floor(Math.min(this.#until - now(), longest)));
    const lane = isQuick ? proxies.at(index).keeping : proxies.at(index).retrying;
    const line = lane.lineFor({ keys: this.#request.keys, holder: this.#token });
    const limit = TIMEOUT + (isQuick ? 0 : left());
    const words = this.#request.command('EXTEND', this.#token, this.#request.ttl);
    const reclaiming = () => [...words, 'WITHIN', left()];
    try {
      const validity = await proxies.send(index, line, limit, reclaiming);
      if (!this.#isHeld()) return;
      this.broken = validity === null;
      if (this.broken) return this.#lose('it has expired on the primaries, or was broken');
      this.#prolong(sent, sent + Number(validity));
    } catch (error) {
      this.#lastError = proxies.explain(causeOf(error));
      await sleep(RETRY_DELAY);
    }
  }
}

exports.LockLostError = LockLostError;
exports.Term = Term;
