// The connections to all proxies. Only a contended request has one to itself.
'use strict';
const { setMaxListeners } = require('node:events');
const { setTimeout: sleep } = require('node:timers/promises');
const { parseAddress } = require('./address.js');
const { Line, Unsent } = require('./line.js');

/** @typedef {import('./line.js').Words} Words */
/** @typedef {{ keys: string[], holder: string }} Claim The keys of a command, and its owner or token. */

/** Milliseconds after which a proxy counts as silent. */
const TIMEOUT = 2_000;
const RETRY_DELAY = 100;
const LOG_INTERVAL = 10_000;
const IDLE_CONNECTIONS = 4;
/** Further idle connections are kept for this long, so that a busy key does not reconnect for each request. */
const TRIM_DELAY = 1_000;
const MAX_BYPASSES = 100;
/** For how long a lane is not bypassed after a bypass has failed to connect. */
const BYPASS_PAUSE = 5_000;
/** The minimum time between a lane's trials. If the whole set is down, every connection is refused. */
const TRIAL_PAUSE = 1_000;
const LONGEST_TIMER = 2 ** 31 - 1;

const now = () => performance.now();

/** @param {string} message */
const warn = (message) => process.emitWarning(message, 'RedlockProxyWarning');

const warned = new Set();

/**
 * Reports a mistake in the program, which each further call would repeat.
 * @param {string} kind
 * @param {string} message
 */
function warnOnce(kind, message) {
  if (!warned.has(kind)) warn(message);
  warned.add(kind);
}

/**
 * Whether a retry may succeed.
 * @param {any} error
 */
function isTransient(error) {
  return error?.name !== 'ReplyError' || /NOQUORUM|UPSTREAMDOWN|shutting down|max number/.test(error.message);
}

/** @param {any} error */
const isDraining = (error) => /^ERR the proxy is shutting down/.test(error?.message);

/**
 * Whether too few primaries have answered the proxy. A set that is busy or new is so for every proxy.
 * @param {any} error
 */
const isCutOff = (error) => /^NOQUORUM \d/.test(error?.message);

/**
 * Whether RINSPECT has found no quorum, which it reports without an error.
 * @param {any} reply
 */
const isUnknown = (reply) => reply?.[0] === 'state' && reply[1] === 'unknown';

/**
 * Whether a request has failed for lack of a connection. A proxy at its limit replies without running the command.
 * @param {any} error
 */
const isUnconnected = (error) => error instanceof Unsent || /^ERR max number of clients/.test(error?.message);

/** @param {unknown} error */
const causeOf = (error) => (error instanceof Unsent ? error.error : error);

/**
 * Waits for `work`, but for at most `limit` milliseconds.
 * @param {Promise<unknown>} work
 * @param {number} limit
 */
function within(work, limit) {
  return new Promise((resolve) => {
    const timer = setTimeout(resolve, limit);
    work.then(resolve, resolve).then(() => clearTimeout(timer));
  });
}

/**
 * Settles like `work`, or rejects with the result of `expire` at the time `deadline`.
 * @template T
 * @param {Promise<T>} work
 * @param {number} deadline
 * @param {() => unknown} expire
 * @returns {Promise<T>}
 */
function before(work, deadline, expire) {
  if (!Number.isFinite(deadline)) return work;
  return new Promise((resolve, reject) => {
    /** @type {NodeJS.Timeout} */
    let timer;
    const check = () => {
      const left = deadline - now();
      if (left > 0) timer = setTimeout(check, Math.min(left, LONGEST_TIMER));
      // A blocked event loop has neither sent requests nor read replies, so `work` gets the overslept time back.
      else timer = setTimeout(() => reject(expire()), Math.min(-left, TIMEOUT));
    };
    check();
    work.finally(() => clearTimeout(timer)).then(resolve, reject);
  });
}

/**
 * A shared connection.
 *
 * The proxy runs a connection's commands for one key in turn. So while another holder's command for one of its keys is
 * in flight, a command bypasses the lane on a connection of its own.
 *
 * The address may be a balancer's, where a new connection reaches another proxy. So a connection to a proxy that drains
 * is replaced. One to a proxy that is cut off is replaced *on trial*: the first outcome on the new connection decides
 * which of the two stays. If the whole set is down, the previous one may be the only one that can be had.
 */
class Lane {
  /** @type {Map<string, string>} */
  #holders = new Map();
  /** @type {Set<Line>} */
  #bypasses = new Set();
  #pausedUntil = -Infinity;
  /** @type {Line | undefined} The connection to return to, during a trial. */
  #previous;
  #nextTrial = -Infinity;
  /** @type {Set<Line>} Replaced connections that still await replies. */
  #retired = new Set();
  #line;
  #proxy;

  /** @param {Proxy} proxy */
  constructor(proxy) {
    this.#proxy = proxy;
    this.#line = proxy.newLine();
  }

  /**
   * @param {Claim} claim
   * @returns {Pick<Line, 'send'>}
   */
  lineFor(claim) {
    return { send: (limit, words) => this.#send(claim, limit, words) };
  }

  /** @param {Error} error */
  close(error) {
    for (const line of [this.#line, this.#previous, ...this.#retired, ...this.#bypasses]) line?.close(error);
    // A bypass that ends here must not reopen the shared connection.
    this.#bypasses.clear();
  }

  /** @type {(claim: Claim, limit: number, words: () => Words) => Promise<any>} */
  async #send({ keys, holder }, limit, words) {
    const names = keys.map(String);
    const hasRival = names.some((name) => (this.#holders.get(name) ?? holder) !== holder);
    if (hasRival && this.#bypasses.size < MAX_BYPASSES && now() >= this.#pausedUntil) return this.#bypass(limit, words);

    for (const name of names) this.#holders.set(name, holder);
    try {
      return await this.#sendShared(limit, words);
    } finally {
      for (const name of names) if (this.#holders.get(name) === holder) this.#holders.delete(name);
    }
  }

  /** @type {Line['send']} */
  async #bypass(limit, words) {
    const line = this.#proxy.borrow();
    this.#bypasses.add(line);
    try {
      const reply = await line.send(limit, words, Math.min(limit, TIMEOUT));
      this.#proxy.giveBack(line);
      return reply;
    } catch (error) {
      line.close();
      if (!isUnconnected(error) || !this.#bypasses.has(line)) throw error;
    } finally {
      this.#bypasses.delete(line);
    }

    // The shared connection may still work, as while the name server is down.
    this.#pausedUntil = now() + BYPASS_PAUSE;
    return this.#sendShared(limit, words);
  }

  /** @type {Line['send']} */
  async #sendShared(limit, words) {
    const line = this.#line;
    try {
      const reply = await line.send(limit, words, this.#previous ? Math.min(limit, TIMEOUT) : limit);
      if (line === this.#line && isUnknown(reply)) this.#onFailure(reply);
      else if (line === this.#line && this.#previous) this.#endTrial(line, this.#previous);
      return reply;
    } catch (error) {
      if (line === this.#line) this.#onFailure(error);
      throw error;
    }
  }

  /** @param {unknown} outcome */
  #onFailure(outcome) {
    if (this.#previous) {
      this.#endTrial(this.#previous, this.#line);
    } else if (isDraining(outcome)) {
      this.#retire(this.#line);
      this.#line = this.#proxy.newLine();
    } else if ((isCutOff(outcome) || isUnknown(outcome)) && now() >= this.#nextTrial) {
      [this.#previous, this.#line] = [this.#line, this.#proxy.newLine()];
    }
  }

  /**
   * @param {Line} winner
   * @param {Line} loser
   */
  #endTrial(winner, loser) {
    this.#retire(loser);
    [this.#line, this.#previous] = [winner, undefined];
    this.#nextTrial = now() + TRIAL_PAUSE;
  }

  /** @param {Line} line */
  #retire(line) {
    this.#retired.add(line);
    line.retire(() => this.#retired.delete(line));
  }
}

class Proxy {
  /** @type {Line[]} */
  #idle = [];
  #isTrimDue = false;
  #nextPurge = -Infinity;
  #loggedAt = -Infinity;

  /**
   * @param {string} address
   * @param {import('ioredis').RedisOptions} commonOptions
   */
  constructor(address, commonOptions) {
    const { url, options } = parseAddress(address, commonOptions);
    // The credentials and the query must not reach the log.
    this.name = url.replace(/^.*(@|:\/\/)|\?.*$/g, '');
    this.newLine = () => new Line(url, options);
    // Replies come in order. So renewals do not queue behind new locks, nor behind the retries that may take long.
    this.taking = new Lane(this);
    this.keeping = new Lane(this);
    this.retrying = new Lane(this);
  }

  /** Lends a connection to one request. */
  borrow() {
    return this.#idle.pop() ?? this.newLine();
  }

  /** @param {Line} line */
  giveBack(line) {
    if (this.#idle.push(line) <= IDLE_CONNECTIONS || this.#isTrimDue) return;
    this.#isTrimDue = true;
    setTimeout(() => this.#trim(), TRIM_DELAY).unref();
  }

  #trim() {
    this.#isTrimDue = false;
    while (this.#idle.length > IDLE_CONNECTIONS) this.#idle.shift()?.close();
  }

  /** Closes the idle connections after a refusal, since they may lead to the same proxy. */
  purge() {
    if (now() < this.#nextPurge) return;
    this.#nextPurge = now() + TRIAL_PAUSE;
    for (const line of this.#idle.splice(0)) line.close();
  }

  /** @param {any} error */
  report(error) {
    if (!isTransient(error) || now() < this.#loggedAt + LOG_INTERVAL) return;
    this.#loggedAt = now();
    warn(`a request to the proxy at ${this.name} has failed, and is retried: ${error.message || error.code}`);
  }

  /** @param {Error} error */
  close(error) {
    for (const line of [this.taking, this.keeping, this.retrying, ...this.#idle]) line.close(error);
  }
}

class Proxies {
  /** The index of the proxy that has answered last. */
  current = 0;
  /** @type {Set<Promise<unknown>>} */
  #cleanups = new Set();
  /** Ends the waits and the renewals. */
  #closing = new AbortController();
  /** Ends the cleanups too. */
  #closed = new AbortController();
  #all;

  /**
   * @param {string[]} urls
   * @param {import('ioredis').RedisOptions} options
   */
  constructor(urls, options) {
    if (urls.length === 0) throw new RangeError('name at least one proxy');
    this.count = urls.length;
    this.closing = this.#closing.signal;
    this.closed = this.#closed.signal;
    this.#all = urls.map((url) => new Proxy(url, options));
    setMaxListeners(0, this.closing, this.closed);
  }

  /** @param {number} index */
  at(index) {
    return this.#all[index % this.count];
  }

  /**
   * Sends a command on a line to the proxy `index`. Rejects with an Unsent or an error.
   * @param {number} index
   * @param {Pick<Line, 'send'>} line
   * @param {number} limit
   * @param {() => Words} words
   * @param {AbortSignal} [cancelled] Tells a failure from a line that the caller has closed.
   */
  async send(index, line, limit, words, cancelled) {
    if (this.closed.aborted) throw new Unsent(this.closed.reason);
    try {
      const reply = await line.send(limit, words);
      this.current = (isUnknown(reply) ? index + 1 : index) % this.count;
      return reply;
    } catch (error) {
      if (!cancelled?.aborted && !this.closing.aborted) this.at(index).report(causeOf(error));
      if (isDraining(error) || isCutOff(error)) this.at(index).purge();
      throw error;
    }
  }

  /**
   * Tries each proxy, and the first again, in case its connection was stale.
   * @param {Words} words
   * @param {Claim} [claim]
   * @param {() => void} [onDoubt] Is called after each failure of a request that may have had its effect.
   */
  async ask(words, claim = { keys: [], holder: '' }, onDoubt) {
    for (let first = this.current, index = first; ; index++) {
      try {
        return await this.send(index, this.at(index).keeping.lineFor(claim), TIMEOUT, () => words);
      } catch (error) {
        if (!(error instanceof Unsent)) onDoubt?.();
        if (!isTransient(causeOf(error)) || index === first + this.count) throw causeOf(error);
      }
    }
  }

  /**
   * Starts further requests at the next proxy, since a short wait may end before it has tried them all.
   * @param {number} index
   */
  passOver(index) {
    if (this.current === index) this.current = (index + 1) % this.count;
  }

  /**
   * Returns a factor for delays and timeouts. Without it, reconnects would keep a slow proxy too busy.
   * @param {number} failures
   */
  backoff(failures) {
    return 2 ** Math.min(Math.floor(failures / this.count), 3);
  }

  /**
   * @param {number} failures
   * @param {AbortSignal} signal Ends the pause early.
   */
  pause(failures, signal) {
    return sleep(RETRY_DELAY * this.backoff(failures) * (1 + Math.random()), undefined, { signal }).catch(() => {});
  }

  /**
   * Lets `work` go on in the background. Closing the client waits for it.
   * @param {Promise<unknown>} work
   */
  cleanUp(work) {
    const cleanup = work.catch(() => {}).then(() => void this.#cleanups.delete(cleanup));
    this.#cleanups.add(cleanup);
    return cleanup;
  }

  async close() {
    this.#closing.abort(new Error('the client is closed'));
    // The waits that have just ended start their cleanups.
    await new Promise(setImmediate);
    await within(Promise.all(this.#cleanups), TIMEOUT);
    this.#closed.abort(this.closing.reason);
    for (const proxy of this.#all) proxy.close(this.closing.reason);
  }
}

module.exports = { Proxies, RETRY_DELAY, TIMEOUT, before, causeOf, isDraining, isTransient, now, warn, warnOnce, within };
