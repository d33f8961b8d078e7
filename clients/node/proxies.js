// The connections to all proxies. docs/clients.md has the rule for their use.
'use strict';
const { setMaxListeners } = require('node:events');
const { setTimeout: sleep } = require('node:timers/promises');
const { parseAddress } = require('./address.js');
const { Crowd } = require('./crowd.js');
const { Line, TIMEOUT, Unsent, now } = require('./line.js');
const { Spares } = require('./spares.js');

/** @typedef {import('./line.js').Words} Words */
/** @typedef {{ keys: string[], holder: string }} Claim The keys of a command, and its owner or token. */

const RETRY_DELAY = 100;
const LOG_INTERVAL = 10_000;
/** The minimum time between a lane's trials. If the whole set is down, every connection is refused. */
const TRIAL_PAUSE = 1_000;
/** Node runs a timer that is longer, about 25 days, immediately. */
const LONGEST_TIMER = 2 ** 31 - 1;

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

/** @param {any} error */
const isReply = (error) => error?.name === 'ReplyError';

/**
 * Whether a retry may succeed.
 * @param {any} error
 */
function isTransient(error) {
  return !isReply(error) || /NOQUORUM|UPSTREAMDOWN|shutting down|max number/.test(error.message);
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
 * Whether the cause may be one proxy, rather than the request or the set.
 * @param {any} error
 */
const isProxyFailure = (error) => !isReply(error) || isDraining(error) || isCutOff(error);

/**
 * Whether the proxy refuses the credentials.
 * @param {any} error
 */
const isRefusal = (error) => /^(NOAUTH|WRONGPASS|ERR AUTH)/.test(error?.message);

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
 * A shared connection, on which the requests for one key form a `Crowd`.
 *
 * The address may be a balancer's, where a new connection reaches another proxy. So a connection to a proxy that drains
 * is replaced. One to a proxy that is cut off is replaced *on trial*: the first outcome on the new connection decides
 * which of the two stays. If the whole set is down, the previous one may be the only one that can be had.
 */
class Lane {
  /** @type {Map<string, Crowd>} */
  #crowds = new Map();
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
    for (const line of [this.#line, this.#previous, ...this.#retired]) line?.close(error);
  }

  /** @type {(claim: Claim, limit: number, words: () => Words) => Promise<any>} */
  async #send(claim, limit, words) {
    const crowd = this.#crowdFor(claim);
    if (crowd.holder === claim.holder) {
      crowd.inFlight++;
    } else {
      const spare = this.#proxy.spares.lend() ?? (await crowd.join());
      if (spare) return this.#sendOn(spare, limit, words);
    }

    const sent = now();
    try {
      return await this.#sendShared(limit, words);
    } catch (error) {
      if (!isReply(error)) crowd.fail(new Unsent(causeOf(error)));
      throw error;
    } finally {
      crowd.leave(now() - sent);
      if (crowd.inFlight === 0) for (const key of crowd.keys) this.#crowds.delete(key);
    }
  }

  /** @param {Claim} claim */
  #crowdFor({ keys, holder }) {
    const names = keys.map(String);
    for (const name of names) {
      const crowd = this.#crowds.get(name);
      if (crowd) return crowd;
    }

    const crowd = new Crowd(names, holder, this.#proxy.spares);
    for (const name of names) this.#crowds.set(name, crowd);
    return crowd;
  }

  /** @type {(spare: Line, limit: number, words: () => Words) => Promise<any>} */
  async #sendOn(spare, limit, words) {
    try {
      return await spare.send(limit, words);
    } catch (error) {
      // After an error reply, the proxy may be about to close the connection.
      spare.close();
      throw error;
    } finally {
      this.#proxy.spares.giveBack(spare);
    }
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
  /** @type {string | undefined} Why this address has failed, unless it has answered since. */
  cause;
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
    this.spares = new Spares(this.newLine);
    // Replies come in order. So renewals do not queue behind new locks, nor behind the retries that may take long.
    this.taking = new Lane(this);
    this.keeping = new Lane(this);
    this.retrying = new Lane(this);
  }

  /**
   * Records and logs a failure, unless the request was at fault.
   * @param {any} error
   */
  report(error) {
    if (!isTransient(error) && !isRefusal(error)) return;
    this.cause = error.message || error.code;

    if (now() < this.#loggedAt + LOG_INTERVAL) return;
    this.#loggedAt = now();
    if (isRefusal(error)) warn(`the proxy at ${this.name} refuses the credentials of its address: ${this.cause}`);
    else warn(`a request to the proxy at ${this.name} has failed, and is retried: ${this.cause}`);
  }

  async checkCredentials() {
    try {
      (await this.spares.open()).close();
    } catch (error) {
      if (isRefusal(causeOf(error))) this.report(causeOf(error));
    }
  }

  /** @param {Error} error */
  close(error) {
    for (const line of [this.taking, this.keeping, this.retrying, this.spares]) line.close(error);
  }
}

class Proxies {
  /** The index of the proxy that has answered last. */
  current = 0;
  /** @type {Set<() => void>} Listeners for `closing`, whose own list is searched for each one that is added. */
  onClosing = new Set();
  /** @type {Set<Promise<unknown>>} */
  #cleanups = new Set();
  /** Ends the waits and the renewals. */
  #closing = new AbortController();
  /** Ends the cleanups too. */
  #closed = new AbortController();
  #hasChecked = false;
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
    setMaxListeners(0, this.closed);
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
   * @param {() => boolean} [isCancelled] Tells a failure from a line that the caller has closed.
   */
  async send(index, line, limit, words, isCancelled) {
    if (this.closed.aborted) throw new Unsent(this.closed.reason);
    this.#checkCredentialsOnce();

    const proxy = this.at(index);
    try {
      const reply = await line.send(limit, words);
      proxy.cause = undefined;
      this.current = (isUnknown(reply) ? index + 1 : index) % this.count;
      return reply;
    } catch (error) {
      if (isCancelled?.() || this.closing.aborted) throw error;
      proxy.report(causeOf(error));
      // While no connection can be opened, the spares are all the more useful.
      if (!(error instanceof Unsent) && isProxyFailure(error)) proxy.spares.purge();
      throw error;
    }
  }

  /** Otherwise only a failover would reveal an address that lacks its password. */
  #checkCredentialsOnce() {
    if (this.#hasChecked || this.count === 1) return;
    this.#hasChecked = true;
    for (const proxy of this.#all) void proxy.checkCredentials();
  }

  /**
   * Returns `error` for the caller. If several addresses have failed, it names the cause of each.
   * @param {any} error
   */
  explain(error) {
    const causes = this.#all.filter(({ cause }) => cause).map(({ name, cause }) => `${name}: ${cause}`);
    const isBadRequest = !isTransient(error) && !isRefusal(error);
    if (causes.length < 2 || isBadRequest || this.closing.aborted) return error;

    // Other requests may have failed with the same object. The copy has its class, and properties such as `code`.
    const explained = new Error(`${error.message} (${causes.join('; ')})`);
    return Object.assign(Object.setPrototypeOf(explained, Object.getPrototypeOf(error)), error);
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
        if (!isTransient(causeOf(error)) || index === first + this.count) throw this.explain(causeOf(error));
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
    for (const listener of this.onClosing) listener();
    // The waits that have just ended start their cleanups.
    await new Promise(setImmediate);
    await within(Promise.all(this.#cleanups), TIMEOUT);
    this.#closed.abort(this.closing.reason);
    for (const proxy of this.#all) proxy.close(this.closing.reason);
  }
}

exports.LONGEST_TIMER = LONGEST_TIMER;
exports.Proxies = Proxies;
exports.RETRY_DELAY = RETRY_DELAY;
exports.before = before;
exports.causeOf = causeOf;
exports.isDraining = isDraining;
exports.isProxyFailure = isProxyFailure;
exports.isTransient = isTransient;
exports.warn = warn;
exports.warnOnce = warnOnce;
exports.within = within;
