// The addresses of REDLOCK_PROXY_URL, of which ioredis knows only some.
'use strict';
const { readFileSync } = require('node:fs');
const { Redis } = require('ioredis');

const TLS_FILES = new Map([['ca_file', 'ca'], ['cert_file', 'cert'], ['key_file', 'key']]);

/**
 * Returns the arguments for an ioredis connection. Any URL of ioredis keeps its meaning, unless it names a database.
 * @param {string} address
 * @param {import('ioredis').RedisOptions} options
 */
function parseAddress(address, options) {
  const url = address.trim().replace(/^unix:\/+/, '/');
  refuseDatabase(url, options);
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

/**
 * @param {string} url
 * @param {import('ioredis').RedisOptions} options
 */
function refuseDatabase(url, options) {
  const { db } = new Redis(url, { ...options, lazyConnect: true }).options;
  if (Number(db) === 0) return;
  throw new RangeError(
    "all databases share the same locks: remove the database from the proxy's address, " +
      "and begin the locks' names with a prefix instead",
  );
}

exports.parseAddress = parseAddress;
