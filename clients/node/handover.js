// A lock that changes hands: the text that `detach` returns, and the check with which `resume` begins.
//
// The text is what `redlock-proxy lock` prints: the token, and a line with the fencing token if there is one.
'use strict';
const { now } = require('./line.js');
const { isTransient } = require('./proxies.js');
const { BALANCER_DELAY } = require('./request.js');

/**
 * @param {string} token
 * @param {number} [fence]
 */
const formatToken = (token, fence) => (fence === undefined ? token : `${token}\n${fence}`);

/** @param {string} text */
function parseToken(text) {
  const fenced = /^(.*)\n(\d+)$/s.exec(text.trimEnd());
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
  for (let giveUp = now() + BALANCER_DELAY, failures = 0; ; await proxies.pause(failures++, proxies.closing)) {
    proxies.closing.throwIfAborted();
    const sent = now();
    try {
      const validity = await proxies.ask(words, { keys: request.keys, holder: token });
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
