import assert from 'node:assert/strict';
import { once } from 'node:events';
import { test } from 'node:test';
import { LockLostError, NotAcquiredError } from 'redlock-proxy-client';
import { startProxy } from './proxy.mjs';

// The code under test.
function writeReport(locks, writePart) {
  const write = async ({ signal }) => {
    for (let part = 0; part < 3; part++) {
      signal.throwIfAborted();
      await writePart(signal);
    }
  };
  return locks.lock('report', write, { ttl: 6_000, wait: 0 });
}

test('the lock is held by another', async (context) => {
  const { locks } = await startProxy(context);
  const other = await locks.acquire('report');
  await assert.rejects(writeReport(locks, assert.fail), NotAcquiredError);
  await other.release();
});

test('the lock is lost during the work', async (context) => {
  const { locks, breakLock } = await startProxy(context);
  const writePart = context.mock.fn((signal) => Promise.all([once(signal, 'abort'), breakLock('report')]));
  await assert.rejects(writeReport(locks, writePart), LockLostError);
  assert.equal(writePart.mock.callCount(), 1);
});

test('the proxy is unreachable', async (context) => {
  const { locks, stop } = await startProxy(context);
  await stop();
  await assert.rejects(writeReport(locks, assert.fail), { code: 'ECONNREFUSED' });
});
