import type { RedisOptions } from 'ioredis';

/** Another client held the lock for the whole wait. */
export class NotAcquiredError extends Error {}
/** The lock has ended, and another client may hold it. */
export class LockLostError extends Error {}

export interface LockOptions {
  /** Milliseconds for which the lock outlives a crashed holder. The default is 30,000. */
  ttl?: number;
  /** Milliseconds to wait for the lock. The default is no limit. */
  wait?: number;
  fence?: boolean;
  shared?: boolean;
  permits?: number;
  /** Cancels the wait. */
  signal?: AbortSignal;
}

export interface Lock {
  /** Aborts when the lock ends. Its `aborted` and `throwIfAborted` read the clock, and trust no timer. */
  readonly signal: AbortSignal;
  readonly fence?: number;
  readonly owner: string;
}

export type Work<T> = (lock: Lock) => T | Promise<T>;

/** The proxies of one set. */
export class Client {
  constructor(urls?: string[], options?: RedisOptions);
  /** Runs `work` under a lock on all `keys`. Rejects with a LockLostError if the lock ends first. */
  lock<T>(keys: string | string[], work: Work<T>, options?: LockOptions): Promise<T>;
  /** Runs `work` as the leader, and then resigns. Followers see `value`. */
  campaign<T>(election: string, value: string, work: Work<T>, options?: Pick<LockOptions, 'ttl' | 'signal'>): Promise<T>;
  /** Yields the leader's value, or null if there is no leader: first the current one, and then each change. */
  observe(election: string, options?: { signal?: AbortSignal }): AsyncGenerator<string | null>;
  /** Closes the connections, and cancels all waits. Locks that are still held expire. */
  close(): void;
}
