// The addresses of REDLOCK_PROXY_URL, of which ioredis knows only some.
'use strict';
const { readFileSync } = require('node:fs');

const TLS_FILES = new Map([['ca_file', 'ca'], ['cert_file', 'cert'], ['key_file', 'key']]);

/**
 * Returns the arguments for an ioredis connection. Any URL of ioredis keeps its meaning.
 * @param {string} address
 * @param {import('ioredis').RedisOptions} options
 */
function parseAddress(address, options) {
  const url = address.trim().replace(/^unix:\/+/, '/');
  const query = /^rediss:\/\/[^?]*\?(.*)$/.exec(url)?.[1];

  /** @type {Record<string, string | Buffer>} */
  const tls = {};
  // Only in a form does a plus sign stand for a space.
  for (const [name, value] of new URLSearchParams(query?.replaceAll('+', '%2B'))) {
    const option = TLS_FILES.get(name);
    if (option) tls[option] = readFileSync(value);
    if (name === 'server_name') tls.servername = value;
  }
  if (Object.keys(tls).length === 0) return { url, options };

  // ioredis also takes the name of a profile.
  const common = typeof options.tls === 'string' ? { profile: options.tls } : options.tls;
  return { url, options: { ...options, tls: { ...common, ...tls } } };
}

exports.parseAddress = parseAddress;
