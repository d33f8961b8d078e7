// Takes and releases locks with the Node package, as its input says.
import { once } from 'node:events';
import { createInterface } from 'node:readline';
import { Client } from 'redlock-proxy-client';

const locks = new Client(process.env.PROXIES.split(','));
const MODES = { exclusive: {}, once: { wait: 0 }, fenced: { fence: true }, shared: { shared: true }, permits: { permits: 2 } };
const jobs = new Map();
const terms = new Map();

async function hold(job, keys, ttl, mode, patience, holdLimit, token) {
  const cancelled = new AbortController();
  const given = new Promise((give) => jobs.set(job, { give, cancel: () => cancelled.abort() }));
  const limit = setTimeout(() => cancelled.abort(), Number(patience));
  const work = async (term) => {
    terms.set(job, term);
    console.log(job, 'held');
    await Promise.race([given, once(term.signal, 'abort')]);
    if (mode === 'watch' && term.signal.aborted) {
      console.log(job, 'lost');
      await given;
    }
  };
  try {
    const options = { ttl: Number(ttl), holdAtMost: Number(holdLimit) || undefined };
    if (token === undefined) {
      await locks.lock(keys.split(','), work, { ...options, signal: cancelled.signal, ...MODES[mode] });
    } else {
      await using term = await locks.resume(keys.split(','), token.replaceAll('|', '\n'), options);
      await work(term);
    }
    console.log(job, 'released');
  } catch (error) {
    console.log(job, 'failed', error.message, error.cause?.message);
  }
  clearTimeout(limit);
}

async function observe(job, key) {
  for await (const leader of locks.observe(key)) console.log(job, leader ?? 'none');
}

for await (const line of createInterface({ input: process.stdin })) {
  const [verb, job, ...words] = line.split(' ');
  if (verb === 'take') hold(job, ...words);
  else if (verb === 'leader') console.log(job, await locks.leader(words[0]).catch((error) => error.message));
  else if (verb === 'observe') observe(job, words[0]);
  else if (verb === 'validity') console.log(job, String(Math.floor(terms.get(job).validity)));
  else if (verb === 'detach') console.log(job, 'detached', terms.get(job).owner, terms.get(job).detach().replace('\n', '|'));
  else if (verb === 'count') console.log(job, String(process.getActiveResourcesInfo().length));
  else jobs.get(job)[verb]();
}
