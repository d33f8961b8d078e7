// The connections to one address that serve one request at a time: a wait, or a member of a slow crowd.
'use strict';
const { TIMEOUT, now } = require('./line.js');

/** @typedef {import('./line.js').Line} Line */
/** @typedef {import('./crowd.js').Turn} Turn */

const IDLE_CONNECTIONS = 4;
/** Further idle connections are kept for this long, so that a busy key does not reconnect for each request. */
const TRIM_DELAY = 1_000;
const MAX_OPENING = 4;
const MAX_LENT = 100;
/** For how long no spare is opened after one has failed to open. */
const OPENING_PAUSE = 5_000;
/** The same while another spare works. */
const BRIEF_PAUSE = 500;
/** After this time, a connection that is still opening may have reached a frozen proxy. */
const SLOW_OPENING = 100;
/** The minimum time between purges. If the whole set is down, every connection is refused. */
const PURGE_PAUSE = 1_000;
/** The proxy answers this itself, for any user that has logged in. */
const PROBE = ['INFO', 'redlock'];

class Spares {
  /** @type {Line[]} */
  #idle = [];
  /** @type {Turn[]} */
  #wanted = [];
  /** @type {Set<Line>} */
  #opening = new Set();
  /** @type {Set<Line>} The spares that crowds are using. */
  #lent = new Set();
  #pausedUntil = -Infinity;
  #isTrimDue = false;
  #nextPurge = -Infinity;
  #newLine;

  /** @param {() => Line} newLine */
  constructor(newLine) {
    this.#newLine = newLine;
  }

  /** Lends a connection to a request with WAIT, which cannot do without. */
  forWait() {
    return this.#takeIdle() ?? this.#newLine();
  }

  /** Returns a spare that is already open, if there is one. */
  lend() {
    const line = this.#takeIdle();
    if (line) this.#lent.add(line);
    return line;
  }

  /** @param {Line} line */
  giveBack(line) {
    this.#lent.delete(line);
    if (line.isOpen) this.#idle.push(line);
    this.#serve();

    if (this.#idle.length <= IDLE_CONNECTIONS || this.#isTrimDue) return;
    this.#isTrimDue = true;
    setTimeout(() => this.#trim(), TRIM_DELAY).unref();
  }

  /**
   * Gives `turn` the next spare, if its crowd is still slow by then.
   * @param {Turn} turn
   */
  want(turn) {
    this.#wanted.push(turn);
    this.#serve();
  }

  /** Closes the idle connections after a proxy has failed, since they may lead to it too. */
  purge() {
    if (now() < this.#nextPurge) return;
    this.#nextPurge = now() + PURGE_PAUSE;
    for (const line of this.#idle.splice(0)) line.close();
  }

  /** Returns a connection that has had a reply: a proxy that is full or frozen accepts connections too. */
  async open() {
    const line = this.#newLine();
    this.#opening.add(line);
    try {
      await line.send(TIMEOUT, () => PROBE);
      return line;
    } catch (error) {
      line.close();
      throw error;
    } finally {
      this.#opening.delete(line);
    }
  }

  /** @param {Error} error */
  close(error) {
    this.#pausedUntil = Infinity;
    for (const line of [...this.#idle, ...this.#opening, ...this.#lent]) line.close(error);
  }

  #serve() {
    for (let turn = this.#firstWanted(); turn; turn = this.#firstWanted()) {
      const line = this.lend();
      if (!line) return this.#openMore();
      turn.isOver = true;
      turn.resolve(line);
    }
  }

  #openMore() {
    if (now() < this.#pausedUntil) return;

    // Only one is opened until its lookup has ended, since one that hangs blocks a thread that the application needs too.
    const extra = [...this.#opening].some((line) => line.hasPeer) ? 2 : 1;
    const allowed = Math.min(this.#wanted.length, this.#lent.size + extra, MAX_OPENING, MAX_LENT - this.#lent.size);
    for (let count = this.#opening.size; count < allowed; count++) {
      const timer = setInterval(() => this.#serve(), SLOW_OPENING).unref();
      this.open()
        .then((line) => this.giveBack(line), () => this.#pause())
        .finally(() => clearInterval(timer));
    }
  }

  #pause() {
    const isWorking = this.#lent.size > 0 || this.#idle.length > 0;
    this.#pausedUntil = Math.max(this.#pausedUntil, now() + (isWorking ? BRIEF_PAUSE : OPENING_PAUSE));
  }

  /** @returns {Turn | undefined} */
  #firstWanted() {
    while (this.#wanted.length > 0) {
      const [turn] = this.#wanted;
      if (turn.crowd.isSlow && !turn.isOver) return turn;
      this.#wanted.shift();
    }
    return undefined;
  }

  #takeIdle() {
    while (this.#idle.at(-1)?.isOpen === false) this.#idle.pop();
    return this.#idle.pop();
  }

  #trim() {
    this.#isTrimDue = false;
    while (this.#idle.length > IDLE_CONNECTIONS) this.#idle.shift()?.close();
  }
}

exports.Spares = Spares;
