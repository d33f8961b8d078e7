// A lock that changes hands: the text that `detach` returns, and the check with which `resume` begins.
//
// The text is what `redlock-proxy lock` prints: the token, and a line with the fencing token if there is one.
'use strict';
const { now } = require('./line.js');
const { isTransient } = require('./proxies.js');
const { BALANCER_DELAY } = require('./request.js');

/** A refused extension still extends the keys that the token does hold, so several keys get this ttl first. */
const PROBE_TTL = 5_000;

/**
 * @param {string} token
 * @param {number} [fence]
 */
const formatToken = (token, fence) => (fence === undefined ? token : `${token}\n${fence}`);

/** @param {string} text */
function parseToken(text) {
  if (typeof text !== 'string') {
    throw new TypeError(`the token is ${text === null ? 'null' : typeof text}, and must be the string that \`detach\` returned`);
  }
  const fenced = /^(.*)\s(\d+)$/s.exec(text.trimEnd());
  return fenced ? { token: fenced[1].trimEnd(), fence: Number(fenced[2]) } : { token: text.trimEnd() };
}

/**
 * Extends the lock, or returns nothing if the token in `text` does not hold it. A failure releases nothing.
 * @param {import('./proxies.js').Proxies} proxies
 * @param {import('./request.js').Request} request
 * @param {string} text
 * @returns {Promise<import('./request.js').Grant | undefined>}
 */
async function resume(proxies, request, text) {
  const { token, fence } = parseToken(text);
  const owner = token.replace(/:?[^:]*$/, '');
  // The remaining validity is unknown, and WITHIN could revive a lock that has ended.
  const words = request.command('EXTEND', token, request.ttl);
  const probe = request.command('EXTEND', token, Math.min(request.ttl, PROBE_TTL));
  const claim = { keys: request.keys, holder: token };
  for (let giveUp = now() + BALANCER_DELAY, failures = 0; ; await proxies.pause(failures++, proxies.closing)) {
    proxies.closing.throwIfAborted();
    try {
      if (request.keys.length > 1 && (await proxies.ask(probe, claim)) === null) return undefined;
      const sent = now();
      const validity = await proxies.ask(words, claim);
      if (validity === null) return undefined;
      const until = sent + Number(validity);
      if (now() < until) return { owner, token, sent, until, fence };
      throw new Error('the extension came too late: raise the ttl');
    } catch (error) {
      if (!isTransient(error) || now() >= giveUp) throw error;
    }
  }
}

exports.formatToken = formatToken;
exports.resume = resume;
