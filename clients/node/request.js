// Getting a lock from the proxies, and giving it back.
'use strict';
const { randomUUID } = require('node:crypto');
const { inspect } = require('node:util');
const { TIMEOUT, Unsent, now } = require('./line.js');
const { before, causeOf, isDraining, isProxyFailure, isTransient, warnOnce } = require('./proxies.js');

/** @typedef {import('./proxies.js').Proxies} Proxies */
/** @typedef {{ owner: string, token: string, sent: number, until: number, fence?: number }} Grant */

const LONGEST_WAIT = 10_000;
const LONGEST_SHARED_WAIT = 1_000;
/** A proxy may need this long to settle a race, or to count late votes. */
const LONGEST_DECISION = 5_000;
/** The last replies may take this long after the end of a wait. */
const OVERTIME = 1_800;
/** A balancer may go on sending new connections to a proxy for this long after that has failed. */
const BALANCER_DELAY = 5_000;

class NotAcquiredError extends Error {
  name = 'NotAcquiredError';
}

class Request {
  /**
   * @param {string[]} keys
   * @param {string} label
   * @param {import('./types.js').LockOptions} options
   */
  constructor(keys, label, { ttl = 30_000, wait = Infinity, holdAtMost = Infinity, fence, shared, permits, signal, reentrant }) {
    if (!(holdAtMost > 0)) throw new RangeError(`\`holdAtMost\` is ${inspect(holdAtMost)}, and must be above 0 milliseconds`);
    if (typeof wait !== 'number' || Number.isNaN(wait)) {
      warnOnce('wait', `\`wait\` is ${inspect(wait)}, so the call will not wait as intended. Pass a number of milliseconds`);
    }
    if (keys.some((key) => key === undefined || key === null)) {
      warnOnce('key', 'a key is undefined or null, so all such calls share the lock on the empty key. Pass a string');
    }

    this.keys = keys;
    this.label = label;
    this.ttl = Number(ttl);
    this.holdAtMost = Number(holdAtMost);
    this.giveUp = now() + wait;
    this.waits = wait > 0;
    this.isShared = Boolean(shared);
    this.signal = signal;
    this.reentrant = reentrant;
    this.mode = [fence ? 'FENCE' : [], shared ? 'SHARED' : [], permits === undefined ? [] : ['PERMITS', permits]].flat();
  }

  /**
   * @param {string} verb
   * @param {(string | number)[]} words
   */
  command(verb, ...words) {
    const { keys } = this;
    return keys.length === 1 ? [`R${verb}`, ...keys, ...words] : [`RM${verb}`, keys.length, ...keys, ...words];
  }

  refusal() {
    return new NotAcquiredError(`another client holds ${this.keys.join(', ')}`);
  }
}

/**
 * Tries until the lock has expired. If a proxy answers, returns the number of keys that the token still held, and
 * whether an earlier attempt may have released them.
 * @param {Proxies} proxies
 * @param {Request} request
 * @param {string} token
 */
async function release(proxies, request, token) {
  const claim = { keys: request.keys, holder: token };
  let isRepeat = false;
  for (let giveUp = now() + request.ttl, failures = 0; now() < giveUp && !proxies.closed.aborted; failures++) {
    try {
      const count = Number(await proxies.ask(request.command('UNLOCK', token), claim, () => (isRepeat = true)));
      return { count, isRepeat };
    } catch (error) {
      if (!isTransient(error)) break;
      await proxies.pause(failures, proxies.closed);
    }
  }
  return undefined;
}

/**
 * The attempts for one request.
 *
 * A request without a reply may have been granted, or may still arrive, and would then take the lock over from a retry
 * with the same owner. So its owner becomes an *orphan*: it is used only to take that lock back, and release it.
 */
class Acquisition {
  /** Its signal is costly to create, so only waits and pauses read that. */
  #cancelled = new AbortController();
  #isCancelled = false;
  /** @type {string | undefined} */
  #orphan;
  /** @type {unknown} */
  #lastError;
  #failures = 0;
  #redialsUntil;
  /** A request that does not wait has none: it is one try, which takes as long as its attempts do. */
  #deadline;
  #first;
  #owner;
  #proxies;
  #request;

  /**
   * @param {Proxies} proxies
   * @param {Request} request
   */
  constructor(proxies, request) {
    this.#proxies = proxies;
    this.#request = request;
    const waitEnd = request.waits ? request.giveUp : now();
    this.#redialsUntil = waitEnd + BALANCER_DELAY;
    this.#deadline = request.waits ? waitEnd + OVERTIME : Infinity;
    this.#first = proxies.current;
    this.#owner = this.#newOwner();
  }

  /**
   * Leaves nothing behind if it fails or is cancelled.
   * @returns {Promise<Grant>}
   */
  async run() {
    const { signal } = this.#request;
    const { closing, onClosing } = this.#proxies;
    signal?.throwIfAborted();
    closing.throwIfAborted();

    const attempts = this.#attempts();
    let cancel = () => {};
    /** @type {Promise<Grant>} */
    const outcome = new Promise((resolve, reject) => {
      cancel = () => {
        const { reason } = signal?.aborted ? signal : closing;
        // Callers compare the error with their signal's reason, so it is not wrapped.
        if (this.#lastError && reason instanceof Object && !reason.cause) Reflect.set(reason, 'cause', this.#lastError);
        reject(reason);
        this.#cancel(reason);
      };
      attempts.then(resolve, reject);
    });

    signal?.addEventListener('abort', cancel);
    onClosing.add(cancel);
    try {
      return await before(outcome, this.#deadline, () => this.#expire());
    } catch (error) {
      this.#proxies.cleanUp(this.#undo(attempts));
      throw error;
    } finally {
      // A wait may still be open at a silent proxy.
      if (this.#failures > 0) this.#cancel();
      signal?.removeEventListener('abort', cancel);
      onClosing.delete(cancel);
    }
  }

  /** @param {unknown} [reason] */
  #cancel(reason) {
    this.#isCancelled = true;
    this.#cancelled.abort(reason);
  }

  #throwIfCancelled() {
    if (this.#isCancelled) throw this.#cancelled.signal.reason;
  }

  /** Ends the attempts, and returns the error for the caller. */
  #expire() {
    const error = this.#lastError ?? this.#proxies.explain(this.#onSilence());
    this.#proxies.passOver(this.#first);
    this.#cancel(error);
    return error;
  }

  /** Gives up on the current proxy, and returns the error for that. */
  #onSilence() {
    const proxy = this.#proxies.at(this.#first + this.#failures);
    const error = new Error(`no reply from the proxy at ${proxy.name} by the end of the wait`);
    proxy.report(error);
    proxy.spares.purge();
    return error;
  }

  async #attempts() {
    const { giveUp, ttl, isShared } = this.#request;
    // Short waits keep the place in the queue, reveal a silent proxy, and leave most of the validity.
    const longest = Math.min(ttl / 4, isShared ? LONGEST_SHARED_WAIT : LONGEST_WAIT);
    for (let queues = false; ; this.#throwIfCancelled()) {
      const began = now();
      try {
        if (this.#orphan) await this.#freeOrphan();
        this.#throwIfCancelled();
        const grant = await this.#attempt(queues ? Math.ceil(Math.min(giveUp - now(), longest)) : 0);
        if (grant && now() < grant.until) return grant;
        if (grant) await release(this.#proxies, this.#request, grant.token);
        [queues, this.#lastError] = [true, undefined];
      } catch (error) {
        this.#lastError = this.#proxies.explain(error);
        this.#failures++;
        if (!this.#mayRetry(error, began)) throw this.#lastError;
        // A waiter can be overtaken while it moves to another proxy. Only WAIT counts late votes.
        queues &&= isDraining(error);
        const isUrgent = queues || now() >= this.#deadline - OVERTIME / 2;
        const backoffs = isDraining(error) ? 0 : this.#failures - 1;
        if (!isUrgent || this.#proxies.count === 1) await this.#proxies.pause(backoffs, this.#cancelled.signal);
        queues ||= String(error).includes('NOQUORUM') && this.#hasTriedAll();
        continue;
      }
      if (now() >= giveUp) throw this.#request.refusal();
    }
  }

  /**
   * @param {unknown} error
   * @param {number} began When the failed attempt began.
   */
  #mayRetry(error, began) {
    if (!isTransient(error)) return false;

    // Each proxy gets an attempt, and the first one more, in case its connection was stale.
    const isAttemptOwed = this.#failures <= this.#proxies.count;
    const mayReachAnother = isProxyFailure(error) && began < this.#redialsUntil;
    return now() < this.#request.giveUp || isAttemptOwed || mayReachAnother;
  }

  /**
   * Leaves a silent proxy in time for another to have the second half of the overtime.
   * @param {number} wait
   */
  #attempt(wait) {
    const owner = this.#owner;
    const sending = this.#send(owner, wait);
    const isLastAttempt = this.#failures > 0 && now() >= this.#request.giveUp;
    if (this.#proxies.count === 1 || isLastAttempt) return sending;

    return before(sending, this.#deadline - OVERTIME / 2, () => {
      this.#disown(owner);
      this.#proxies.cleanUp(this.#releaseLate(sending));
      return this.#onSilence();
    });
  }

  /**
   * @param {string} owner
   * @param {number} wait
   * @returns {Promise<Grant | undefined>}
   */
  async #send(owner, wait) {
    const [proxies, request, index, sent] = [this.#proxies, this.#request, this.#first + this.#failures, now()];
    const own = wait > 0 ? proxies.at(index).spares.forWait() : undefined;
    const line = own ?? proxies.at(index).taking.lineFor({ keys: request.keys, holder: owner });
    const words = request.command('LOCK', request.ttl, 'OWNER', owner, ...(wait > 0 ? ['WAIT', wait] : []), ...request.mode);
    // Only an orphan may hold a permit already, so other requests spare the proxy the search.
    const takesOver = request.mode.includes('PERMITS') ? owner === this.#orphan : !request.isShared;
    if (takesOver) words.push('TAKEOVER');
    // Giving up on a slow proxy costs a waiter its place, and otherwise helps only if another proxy is faster.
    const decision = wait > 0 || this.#hasTriedAll() ? LONGEST_DECISION : 0;
    const limit = Math.max(wait, 0) + decision + TIMEOUT * (request.waits ? proxies.backoff(this.#failures) : 1);
    // Only a closed connection ends a wait. A read lock cannot be taken back, so its short wait runs out.
    const ending = own && (request.isShared ? proxies.closed : this.#cancelled.signal);
    const close = () => own?.close();
    ending?.addEventListener('abort', close);
    try {
      const reply = await proxies.send(index, line, limit, () => words, () => this.#isCancelled);
      if (own) proxies.at(index).spares.giveBack(own);
      return reply && { owner, token: reply[0], sent, until: sent + Number(reply[1]), fence: reply[2] && Number(reply[2]) };
    } catch (error) {
      close();
      const isSettled = error instanceof Unsent || /** @type {Error} */ (error).name === 'ReplyError';
      if (!isSettled) this.#disown(owner);
      throw causeOf(error);
    } finally {
      ending?.removeEventListener('abort', close);
    }
  }

  /** @param {string} owner */
  #disown(owner) {
    if (owner === this.#owner && !this.#request.isShared) [this.#orphan, this.#owner] = [owner, this.#newOwner()];
  }

  /** @param {Promise<Grant | undefined>} sending */
  async #releaseLate(sending) {
    const grant = await sending.catch(() => {});
    if (grant) await release(this.#proxies, this.#request, grant.token);
  }

  async #freeOrphan() {
    while (this.#orphan) {
      const grant = await this.#send(this.#orphan, 0);
      // The late request may take the lock over once more.
      if (!grant || (await release(this.#proxies, this.#request, grant.token))?.count !== 0) this.#orphan = undefined;
    }
  }

  /** @param {Promise<Grant>} attempts */
  async #undo(attempts) {
    const proxies = this.#proxies;
    await this.#releaseLate(attempts);
    for (const giveUp = now() + this.#request.ttl; this.#orphan && now() < giveUp && !proxies.closed.aborted; ) {
      // The proxy must have seen the end of the orphan's connection.
      await proxies.pause(this.#failures, proxies.closed);
      await this.#freeOrphan().catch((error) => {
        if (!isTransient(error)) throw error;
        this.#failures++;
      });
    }
  }

  #hasTriedAll() {
    return this.#failures >= this.#proxies.count;
  }

  #newOwner() {
    // Unlike `randomBytes`, this is buffered. The digits at both ends are all random.
    const random = randomUUID();
    return `${this.#request.label}#${random.slice(0, 8)}${random.slice(-8)}`;
  }
}

exports.Acquisition = Acquisition;
exports.BALANCER_DELAY = BALANCER_DELAY;
exports.NotAcquiredError = NotAcquiredError;
exports.Request = Request;
exports.release = release;
