// Leads with the Node package.
import { setTimeout as sleep } from 'node:timers/promises';
import { Client } from 'redlock-proxy-client';

const { PROXIES, KEY, WAITERS, BLOCK_S } = process.env;
const locks = new Client(PROXIES.split(','));

function step(signal) {
  const began = Date.now();
  signal.throwIfAborted();
  console.log(String(began));
}

await new Promise((elected) => {
  const lead = async ({ signal }) => {
    elected();
    step(signal);
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, BLOCK_S * 1_000);
    for (; ; await sleep(200)) step(signal);
  };
  locks.campaign(KEY, 'me', lead, { ttl: 15_000 });
});
for (let count = 0; count < WAITERS; count++) locks.lock(KEY, () => {});
