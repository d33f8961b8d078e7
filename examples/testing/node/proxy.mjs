import { execFile, spawn } from 'node:child_process';
import { once } from 'node:events';
import { createInterface } from 'node:readline';
import { promisify } from 'node:util';
import { Client } from 'redlock-proxy-client';

/** Starts a proxy and a client, which end with the test. */
export async function startProxy(context) {
  const dev = spawn('redlock-proxy', ['dev', '--listen', '127.0.0.1:0'], { stdio: ['ignore', 'pipe', 'inherit'] });
  const exited = once(dev, 'exit');
  const stop = () => dev.kill() && exited;

  for await (const line of createInterface({ input: dev.stdout })) {
    const [name, address] = line.trim().split(/ +/);
    if (name !== 'listening') continue;
    const locks = new Client([address]);
    context.after(() => locks.close());
    context.after(stop);
    const breakLock = (key) => promisify(execFile)('redlock-proxy', ['break', '--yes', '--via', address, key]);
    return { locks, breakLock, stop };
  }
  throw new Error('redlock-proxy dev has not started');
}
