// Takes, extends and releases a lock with ioredis; fails on any unexpected reply.
//
// Arguments: the proxy's port, the key, the port of each primary. With TLS_CA in the environment the proxy speaks TLS;
// TLS_CERT and TLS_KEY are the client's certificate then.
'use strict';

const assert = require('node:assert/strict');
const { readFileSync } = require('node:fs');
const { setTimeout: sleep } = require('node:timers/promises');
const Redis = require('ioredis');

// The slowest primaries may lag behind the client's reply.
async function expectEverywhere(primaries, key, expected) {
  const patience = Date.now() + 20000;
  for (;;) {
    const found = await Promise.all(primaries.map((primary) => primary.get(key)));
    if (found.every((value) => value === expected)) return;
    assert(Date.now() < patience, `not every primary holds ${expected}: ${found}`);
    await sleep(5);
  }
}

async function main() {
  const [port, key, ...ports] = process.argv.slice(2);
  const { TLS_CA, TLS_CERT, TLS_KEY } = process.env;
  const files = { ca: TLS_CA, cert: TLS_CERT, key: TLS_KEY };
  const read = ([name, path]) => [name, readFileSync(path)];
  const tls = TLS_CA && { tls: Object.fromEntries(Object.entries(files).map(read)) };
  const proxy = new Redis({ port: Number(port), ...tls });
  const primaries = ports.map((port) => new Redis(Number(port)));

  const [token, validity] = await proxy.call('RLOCK', key, 30000);
  assert.match(token, /^[0-9a-f]{40}$/);
  assert(validity > 0 && validity <= 30000, `validity ${validity}`);
  await expectEverywhere(primaries, key, token);
  for (const primary of primaries) {
    const ttl = await primary.pttl(key);
    assert(ttl > 0 && ttl <= 30000, `ttl ${ttl}`);
  }
  assert.equal(await proxy.call('RLOCK', key, 30000), null);

  const extended = await proxy.call('REXTEND', key, token, 50000);
  assert(extended > 30000 && extended <= 50000, `extended to ${extended}`);
  assert.equal(await proxy.call('RUNLOCK', key, token), 1);
  assert.equal(await proxy.call('RUNLOCK', key, token), 0);
  assert.equal(await proxy.call('REXTEND', key, token, 50000), null);
  await expectEverywhere(primaries, key, null);
  await assert.rejects(proxy.call('RLOCK', key, 'soon'), /^ReplyError: ERR value is not an integer or out of range; usage/);

  // Auto-pipelining: the commands go out in one write, and the replies arrive in order.
  const replies = await Promise.all([0, 1, 2].map((n) => proxy.call('RLOCK', `${key}:${n}`, 30000)));
  const released = replies.map(([token], n) => proxy.call('RUNLOCK', `${key}:${n}`, token));
  assert.deepEqual(await Promise.all(released), [1, 1, 1]);

  for (const client of [proxy, ...primaries]) client.disconnect();
  console.log('done');
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
