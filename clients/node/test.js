// Runs against the proxies in PROXIES. tests/conformance covers the faults.
import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { Client, LockLostError, NotAcquiredError } from 'redlock-proxy-client';

const [one, other] = [1, 2].map(() => new Client(process.env.PROXIES.split(',')));
after(() => [one, other].forEach((client) => client.close()));

test('a lock is re-entrant and outlives its ttl', async () => {
  const work = async (outer) => {
    await one.lock(['js:b', 'js:a'], (inner) => assert.equal(inner, outer), { wait: 0 });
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
    await assert.rejects(one.lock('js:mode', () => one.lock('js:mode', assert.fail), mode), /other options/);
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

test('work that blocks beyond the validity is not reported as a success', async () => {
  const block = () => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 2_000);
  await assert.rejects(one.lock('js:lost', block, { ttl: 2_000 }), LockLostError);
});
