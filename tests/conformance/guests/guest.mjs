// The Node package in an application that has its own ioredis client, over TLS with another CA.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { Redis } from 'ioredis';
import { Client } from 'redlock-proxy-client';

const { PROXY, PROXY_CA, SERVER, SERVER_CA } = process.env;
const options = { tls: { ca: readFileSync(SERVER_CA) }, keyPrefix: 'application:' };
const cache = new Redis(SERVER, options);
await cache.set('node', 'before');

for (const locks of [new Client([`${PROXY}/?ca_file=${PROXY_CA}`], options), new Client([SERVER], cache.options)]) {
  assert.equal(await locks.lock('node', () => cache.get('node'), { wait: 20_000 }), 'before');
  locks.close();
}

// The application's client is still open, and its new connections do not trust the package's CA.
assert.equal(await cache.get('node'), 'before');
const stranger = new Redis(PROXY, options);
await assert.rejects(once(stranger, 'ready'), /certificate/);
for (const client of [cache, stranger]) client.disconnect();
