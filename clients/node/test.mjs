// Runs against the proxies in PROXIES. tests/conformance covers the faults.
import assert from 'node:assert/strict';
import { execFile, spawn } from 'node:child_process';
import { EventEmitter, once } from 'node:events';
import { connect, createServer } from 'node:net';
import { Readable } from 'node:stream';
import { pipeline } from 'node:stream/promises';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import { Redis } from 'ioredis';
import { Client, LockLostError, NotAcquiredError } from 'redlock-proxy-client';

const [one, other] = [1, 2].map(() => new Client(process.env.PROXIES.split(',')));
after(() => [one, other].forEach((client) => client.close()));

test('a lock is re-entrant and outlives its ttl', async () => {
  const work = async (outer) => {
    await one.lock(['js:b', 'js:a'], (inner) => assert.equal(inner, outer), { wait: 0, reentrant: true });
    await assert.rejects(other.lock('js:b', assert.fail, { wait: 4_000 }), NotAcquiredError);
    await assert.rejects(other.lock('js:b', assert.fail, { signal: AbortSignal.timeout(50) }), { name: 'TimeoutError' });
    return outer.signal;
  };
  assert.ok((await one.lock(['js:a', 'js:b'], work, { ttl: 3_000 })).aborted);
  await other.lock('js:a', () => {}, { wait: 0 });
});

test('modes', async () => {
  for (const mode of [{ shared: true }, { permits: 2 }]) {
    await one.lock('js:mode', () => other.lock('js:mode', () => {}, { ...mode, wait: 0 }), mode);
    await assert.rejects(one.lock('js:mode', () => one.lock('js:mode', assert.fail, { reentrant: true }), mode), /other options/);
  }
  await assert.rejects(one.lock('js:bad', assert.fail, { ttl: 0 }), { name: 'ReplyError' });
});

test('followers see each leader', async () => {
  const leaders = other.observe('js:leader');
  assert.equal((await leaders.next()).value, null);
  const lead = (value) =>
    one.campaign('js:leader', value, async ({ fence }) => {
      assert.equal((await leaders.next()).value, value);
      return fence;
    });
  assert.ok((await lead('host:1#a')) < (await lead('host:2')));
});

test('a lock is taken and released without a callback', async () => {
  const lock = await one.acquire('js:apart', { fence: true });
  assert.ok(lock.fence > 0 && lock.owner.startsWith(await other.leader('js:apart')));
  await assert.rejects(one.acquire('js:apart', { wait: 0 }), NotAcquiredError);
  await lock.release();
  await lock.release();
  assert.equal(await other.leader('js:apart'), null);
});

test('`await using` releases a lock, and reports its loss', async () => {
  await assert.rejects(async () => {
    await using lock = await one.acquire('js:using');
    assert.ok(lock.owner.startsWith(await other.leader('js:using')));
    throw new Error('the work has failed');
  }, /the work has failed/);
  assert.equal(await other.leader('js:using'), null);

  for (const checks of [false, true]) {
    const work = async () => {
      await using lock = await one.acquire('js:using', { ttl: 60_000, holdAtMost: 100 });
      await once(lock.signal, 'abort');
      if (checks) assert.throws(() => lock.signal.throwIfAborted(), LockLostError);
    };
    await assert.rejects(work, { name: 'LockLostError', message: /may be held/ });
    await assertFree('js:using');
  }
  assert.throws(() => one.acquire('js:using', { holdAtMost: 0 }), RangeError);
});

test('a detached lock outlives its client, and a lost one cannot be detached', async () => {
  const own = new Client(process.env.PROXIES.split(','));
  const first = await own.acquire('js:detached', { ttl: 60_000 });
  const token = first.detach();
  assert.throws(() => first.detach(), /was detached/);
  await first.release();
  own.close();

  const second = await other.resume('js:detached', token, { holdAtMost: 100 });
  await once(second.signal, 'abort');
  assert.throws(() => second.detach(), /may be held/);
  await assertFree('js:detached');
});

test('a lock that callbacks share cannot be detached', async () => {
  const refuses = (lock) => assert.throws(() => lock.detach(), /outermost/);
  await one.lock('js:sharers', async (outer) => {
    const nested = one.lock('js:sharers', refuses, { reentrant: true });
    refuses(outer);
    await nested;
    outer.detach();
  });
});

test('a refused resume does not give its ttl to some keys', async (context) => {
  const operator = new Redis(process.env.PROXIES.split(',')[0]);
  context.after(() => operator.disconnect());
  const token = (await one.acquire('js:some', { ttl: 60_000 })).detach();
  await assert.rejects(one.resume(['js:some', 'js:rest'], token, { ttl: 3_600_000 }), LockLostError);
  const fields = await operator.call('RINSPECT', 'js:some');
  assert.ok(fields[fields.indexOf('ttl') + 1] <= 60_000, String(fields));
});

test('a token is a string, with any whitespace before its fence', async () => {
  const token = (await one.acquire('js:forms', { fence: true })).detach();
  for (const space of [' ', '\t', ' \r\n ']) {
    assert.equal((await one.resume('js:forms', token.replace('\n', space))).detach(), token);
  }
  for (const wrong of [undefined, null, 7, Buffer.from(token)]) {
    await assert.rejects(one.resume('js:forms', wrong), { name: 'TypeError', message: /must be the string/ });
  }
});

/** Returns a body that fails if it runs beside another one. */
function alone() {
  let isRunning = false;
  return async ({ signal }) => {
    assert.ok(!isRunning, 'two bodies run side by side');
    isRunning = true;
    await sleep(30);
    signal.throwIfAborted();
    isRunning = false;
  };
}

test('nested calls join the lock, and take turns', async () => {
  const body = alone();
  const nested = () => one.lock('js:nested', body, { wait: 0, reentrant: true });
  const ways = [
    nested,
    () => Promise.all([1, 2, 3].map(nested)),
    () => Promise.allSettled([nested()]).then(([{ status }]) => assert.equal(status, 'fulfilled')),
    () => Promise.race([nested(), new Promise(() => {})]),
    () => sleep(1).then(nested),
    () => new Promise((resolve, reject) => setTimeout(() => nested().then(resolve, reject))),
    () => one.lock('js:nested', () => Promise.all([nested(), nested()]), { reentrant: true }),
  ];
  for (const way of ways) await one.lock('js:nested', way);
});

test('a listener waits for the body that has emitted its event', async () => {
  const [events, body, listeners] = [new EventEmitter(), alone(), []];
  events.on('saved', () => listeners.push(one.lock('js:event', body, { reentrant: false }).then(() => 'ok')));
  const save = async (lock) => {
    events.emit('saved');
    await body(lock);
    setTimeout(() => events.emit('saved'));
    await body(lock);
  };
  await one.lock('js:event', (lock) => save(lock));
  assert.deepEqual(await Promise.all(listeners), ['ok', 'ok']);
});

test('with reentrant, calls join through any wrapper, and take turns', async (context) => {
  const [client, body] = [new Client([process.env.PROXIES], { reentrant: true }), alone()];
  context.after(() => client.close());
  const wrappers = [
    (call) => new Promise((resolve, reject) => call().then(() => resolve(), reject)),
    (call, twice = call()) => Promise.all([twice, twice.catch(() => {})]),
    (call) => pipeline(Readable.from([1]), (rows) => rows.forEach(call)),
  ];
  for (const [locks, reentrant] of [[client], [one, true]]) {
    const nested = () => locks.lock('js:wrapped', body, { wait: 0, reentrant });
    await locks.lock('js:wrapped', () => Promise.all(wrappers.map((wrap) => wrap(nested))));
  }
  const refused = () => client.lock('js:wrapped', assert.fail, { wait: 0, reentrant: false });
  await assert.rejects(client.lock('js:wrapped', refused), NotAcquiredError);
});

test('with reentrant, a call after the callback takes a new lock', async () => {
  let late;
  const owner = () => one.lock('js:late', (lock) => lock.owner, { reentrant: true });
  const first = await one.lock('js:late', () => ((late = once(process, 'js:late').then(owner)), owner()));
  process.emit('js:late');
  assert.notEqual(await late, first);
});

test('a nested call without reentrant is rejected, and names the option', async () => {
  const refusal = /js:unsaid needs the option `reentrant`/;
  for (const [outer, inner] of [[], [{ shared: true }], [undefined, { shared: true }], [{ permits: 2 }, { permits: 2 }]]) {
    await one.lock('js:unsaid', () => assert.rejects(one.lock('js:unsaid', assert.fail, inner), refusal), outer);
  }
});

test('a reader joins a reader without reentrant', async () => {
  const read = (work) => one.lock('js:readers', work, { shared: true });
  await read((outer) => read((inner) => assert.equal(inner, outer)));
});

test('a call after the callback is not nested', async () => {
  let late;
  await one.lock('js:after', () => void (late = once(process, 'js:after').then(() => one.lock('js:after', () => 'ok'))));
  process.emit('js:after');
  assert.equal(await late, 'ok');
});

test('calls join through other keys', async () => {
  const under = async ([key, ...rest]) => key && (await one.lock(`js:key${key}`, () => under(rest), { reentrant: true }));
  for (const keys of ['ABAB', 'ABBA', 'ABCCABCA']) await under(keys);
});

test('a call that fails does not stop its siblings', async () => {
  const nested = (work) => one.lock('js:siblings', work, { reentrant: true });
  const outcomes = await one.lock('js:siblings', () => Promise.allSettled([nested(assert.fail), nested(() => {})]));
  assert.deepEqual(outcomes.map(({ status }) => status), ['rejected', 'fulfilled']);
});

test('a lock outlives the bodies that have joined it', async () => {
  let late;
  const slow = ({ signal }) => (late = sleep(200).then(() => signal.aborted));
  await one.lock('js:outlive', () => void one.lock('js:outlive', slow, { reentrant: true }));
  assert.equal(await late, false);
});

test('options that are shared with other connections do no harm', async () => {
  const all = [{ enableOfflineQueue: false }, { stringNumbers: true }, { lazyConnect: true }, { commandTimeout: 1 }];
  for (const options of all) {
    const client = new Client([process.env.PROXIES], options);
    await client.lock('js:options', ({ signal }) => signal.throwIfAborted(), { wait: 0 }).finally(() => client.close());
  }
});

test('a leader that only awaits its signal outlives its connections', async () => {
  const { hostname, port } = new URL(process.env.PROXIES);
  const sockets = [];
  const relay = createServer((socket) => {
    sockets.push(socket.on('error', () => {}));
    socket.pipe(connect(port, hostname).unref()).pipe(socket);
  });
  await once(relay.listen(0, '127.0.0.1'), 'listening');
  const source = `
    const locks = new (require('redlock-proxy-client').Client)(['redis://127.0.0.1:${relay.address().port}']);
    const lead = ({ signal }) => (console.log('leading'), require('node:events').once(signal, 'abort'));
    locks.campaign('js:idle', 'me', lead, { ttl: 6000 });`;
  const leader = spawn(process.execPath, ['--no-warnings', '-e', source], { stdio: ['ignore', 'pipe', 'inherit'] });
  await once(leader.stdout, 'data');
  for (const socket of sockets) socket.destroy();
  const outcome = await Promise.race([once(relay, 'connection').then(() => 'renews'), once(leader, 'exit')]);
  leader.kill();
  relay.close();
  assert.equal(outcome, 'renews');
});

test('work that blocks beyond the validity is not reported as a success', async () => {
  const block = () => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 2_000);
  await assert.rejects(one.lock('js:lost', block, { ttl: 2_000 }), LockLostError);
});

/** Starts tests/conformance/faulty.py. Returns a client that tries it first, and a function that lets the replies pass. */
async function faulty(context, fault, word, urls = (url) => [url]) {
  const relay = spawn('bin/python', ['faulty.py', fault, word], { stdio: ['pipe', 'pipe', 'inherit'] });
  const client = new Client(urls(String(await once(relay.stdout, 'data')).trim()));
  context.after(() => {
    client.close();
    relay.stdin.end();
  });
  return { client, resume: () => relay.stdin.write('\n') };
}

const assertFree = (key) => other.lock(key, () => {}, { wait: 20_000 });

test('a wait ends while the proxy is silent, and leaves no lock', async (context) => {
  const giveUp = async (word, key) => {
    const { client, resume } = await faulty(context, 'hold', word);
    await assert.rejects(client.acquire(key, { ttl: 60_000, wait: 1_000 }), /no reply/);
    resume();
  };
  await one.lock('js:taken', () => {
    const longer = other.lock('js:taken', () => {}, { wait: 8_000 });
    return Promise.race([longer, Promise.all([giveUp('RLOCK', 'js:silent'), giveUp('WAIT', 'js:taken')])]);
  });
  await assertFree('js:silent');
});

test('a short wait gets past a silent proxy', async (context) => {
  for (const shared of [false, true]) {
    const { client, resume } = await faulty(context, 'hold', 'RLOCK', (url) => [url, process.env.PROXIES]);
    await client.lock('js:past', resume, { ttl: 60_000, wait: 1, shared });
    await assertFree('js:past');
  }
});

test('the next call gets past two silent proxies', async (context) => {
  const { client } = await faulty(context, 'hold', '', (url) => [url, url, process.env.PROXIES]);
  const take = () => client.lock('js:third', () => {}, { wait: 1, shared: true });
  await assert.rejects(take(), /no reply/);
  await take();
});

test('one try ends although every proxy drains', async (context) => {
  const { client } = await faulty(context, 'drain', 'RLOCK');
  await assert.rejects(client.acquire('js:drained', { wait: 0, signal: AbortSignal.timeout(60_000) }), /shutting down/);
});

test('readers share a connection if no other can be opened', async (context) => {
  const { client } = await faulty(context, 'refuse', 'UNLOCK');
  const read = () => client.lock('js:refused', () => {}, { wait: 0, shared: true });
  await read();
  await Promise.all(Array.from({ length: 8 }, read));
});

test('neither a blocked event loop nor an extreme wait passes for a silent proxy', async (context) => {
  const client = new Client([process.env.PROXIES]);
  context.after(() => client.close());
  const taking = [0, 1, -5_000, 2 ** 40].map((wait) => client.acquire(`js:blocked:${wait}`, { wait }));
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 3_500);
  for (const lock of await Promise.all(taking)) await lock.release();
});

test('a broken lock is reported', async (context) => {
  const operator = new Redis(process.env.PROXIES, { protocol: 2, enableReadyCheck: false });
  context.after(() => operator.disconnect());
  const takeOver = (key, { owner }) => operator.call('RLOCK', key, 60_000, 'OWNER', owner, 'TAKEOVER', 'WAIT', 2_000);
  const { mock } = context.mock.method(process, 'emitWarning');
  for (const keys of [['js:broken'], ['js:broken:a', 'js:broken:b']]) {
    const lock = await one.acquire(keys, { ttl: 60_000 });
    await takeOver(keys[0], lock);
    await lock.release();
    assert.equal(lock.broken, true);
    assert.ok(mock.calls.some((call) => call.arguments[0].includes(`${keys.at(-1)} was broken`)));
  }
  const lock = await one.acquire('js:broken:renewed', { ttl: 6_000 });
  await Promise.all([once(lock.signal, 'abort'), takeOver('js:broken:renewed', lock)]);
  assert.equal(lock.broken, true);
});

test('the other keys of a lost lock are released', async (context) => {
  const operator = new Redis(process.env.PROXIES, { protocol: 2, enableReadyCheck: false });
  context.after(() => operator.disconnect());
  const work = ({ signal, owner }) =>
    Promise.all([once(signal, 'abort'), operator.call('RLOCK', 'js:rest:a', 60_000, 'OWNER', owner, 'TAKEOVER', 'WAIT', 2_000)]);
  await assert.rejects(one.lock(['js:rest:a', 'js:rest:b'], work, { ttl: 15_000 }), LockLostError);
  await other.lock('js:rest:b', () => {}, { wait: 5_000 });
});

test('a plus sign in the path of a certificate is no space', () => {
  assert.throws(() => new Client(['rediss://127.0.0.1:0/?ca_file=/a+b%20c']), { path: '/a+b c' });
});

test('an ordinary or repeated release reports no broken lock', async (context) => {
  for (const client of [one, (await faulty(context, 'drop', 'UNLOCK')).client]) {
    assert.equal((await client.lock(['js:whole:a', 'js:whole:b'], (lock) => lock)).broken, false);
  }
});

/** Runs `source` twice in a new process, since some warnings are given only once. Returns the warnings. */
async function warningsOf(source) {
  const program = `
    import { Client } from 'redlock-proxy-client';
    const locks = new Client([process.env.PROXIES]);
    for (const _ of [1, 2]) { ${source} }
    locks.close();`;
  const { stderr } = await promisify(execFile)(process.execPath, ['--input-type=module', '-e', program]);
  return stderr.split('\n').filter((line) => line.includes('RedlockProxyWarning') && !line.includes('is retried'));
}

test('a mistyped wait or key warns once', async () => {
  assert.deepEqual(await warningsOf(`await locks.lock(['js:typed', 7], () => {}, { wait: undefined })`), []);
  const warnings = await warningsOf(`await locks.lock(undefined, () => {}, { wait: '2000' })`);
  assert.equal(warnings.length, 2);
  assert.match(warnings.join(), /`wait` is '2000'.*a key is undefined/);
});

test('a lock with a mistyped ttl is released', async () => {
  await one.lock('js:ttl', () => {}, { ttl: '60000' });
  await assertFree('js:ttl');
});
