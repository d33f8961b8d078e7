// A TypeScript project with `module: commonjs` finds the types, and its nested calls join their caller.
import { Client } from 'redlock-proxy-client';

async function main(): Promise<void> {
  const locks = new Client(process.env.REDLOCK_PROXY_URL?.split(','), { reentrant: true });
  const nested = async () => console.log(await locks.lock('commonjs', () => 'nested', { wait: 0 }));
  await locks.lock('commonjs', async () => {
    await locks.lock('commonjs', () => {}, { wait: 0 });
    await locks.lock('commonjs', nested, { wait: 0 });
  });
  locks.close();
}

void main();
