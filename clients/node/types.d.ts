/// <reference lib="esnext.disposable" />
import type { RedisOptions } from 'ioredis';

/** Another client held the lock for the whole wait. */
export class NotAcquiredError extends Error {}
/** The lock has ended, and another client may hold it. Its `cause` is the last error of a renewal, if any. */
export class LockLostError extends Error {}

/** The options of ioredis, and the default of `reentrant` for the client's calls. */
export type ClientOptions = RedisOptions & Pick<LockOptions, 'reentrant'>;

export interface LockOptions {
  /** Milliseconds for which the lock outlives a crashed holder, up to 31 days. The default is 30,000. */
  ttl?: number;
  /** Milliseconds to wait for the lock. A silent proxy adds up to 2 s. 0 is one try, without a deadline. The default is no limit. */
  wait?: number;
  /** Milliseconds after the grant at which the lock is lost and its renewals stop, in case the work hangs. The default is no limit. */
  holdAtMost?: number;
  fence?: boolean;
  shared?: boolean;
  permits?: number;
  /** Cancels the wait. If the proxies have failed, its reason gets the last error as its `cause`. */
  signal?: AbortSignal;
  /**
   * Whether this call joins the lock of a callback that has started it and holds the same keys, or waits like any other.
   * A nested call that has it neither here nor on its client is rejected, unless both locks are shared.
   */
  reentrant?: boolean;
}

export interface Lock {
  /** Aborts when the lock ends. Its `aborted` and `throwIfAborted` read the clock, and trust no timer. */
  readonly signal: AbortSignal;
  readonly fence?: number;
  readonly owner: string;
  /** Whether a renewal or the release has found the lock gone before the end of its validity. */
  readonly broken?: boolean;
  /** Milliseconds for which the lock is valid without a further renewal, or 0 if it has ended. Only a stub may lack it. */
  readonly validity?: number;
}

export interface FencedLock extends Lock {
  readonly fence: number;
}

export interface Releasable {
  /** Rejects with a LockLostError if the lock had ended early. A second call does nothing. */
  release(): Promise<void>;
}

export interface Detachable {
  /**
   * Stops the renewals without a release, and returns the token for `resume` or `redlock-proxy unlock`. The lock lasts for its
   * remaining validity. `signal` aborts, and a later release does nothing. Throws a LockLostError if the lock has ended,
   * and an Error while nested calls share it.
   */
  detach(): string;
}

/** A lock outside a callback. `await using` releases it, and throws a loss unless `signal.throwIfAborted()` already has. */
export type Acquired<L = Lock> = L & Releasable & Detachable & AsyncDisposable;

export type Work<T, L = Lock> = (lock: L) => T | Promise<T>;

/** The proxies of one set, given as in `REDLOCK_PROXY_URL` or as ioredis URLs. */
export class Client {
  constructor(urls?: string[], options?: ClientOptions);
  /** Runs `work` under a lock on all `keys`. Rejects with a LockLostError if the lock ends first. */
  lock<T>(keys: string | string[], work: Work<T, FencedLock & Detachable>, options: LockOptions & { fence: true }): Promise<T>;
  lock<T>(keys: string | string[], work: Work<T, Lock & Detachable>, options?: LockOptions): Promise<T>;
  /** Takes a lock on all `keys` until its `release`. Unlike `lock`, it is not re-entrant. */
  acquire(keys: string | string[], options: LockOptions & { fence: true }): Promise<Acquired<FencedLock>>;
  acquire(keys: string | string[], options?: LockOptions): Promise<Acquired>;
  /**
   * Like `acquire`, but takes up a lock with a token from `detach` or `redlock-proxy lock`. Rejects with a LockLostError unless the
   * token holds all `keys`. An outage is retried for 5 s, and releases nothing.
   */
  resume(keys: string | string[], token: string, options?: Pick<LockOptions, 'ttl' | 'holdAtMost'>): Promise<Acquired>;
  /** Runs `work` as the leader, and then resigns. Followers see `value`. */
  campaign<T>(
    election: string,
    value: string,
    work: Work<T, FencedLock>,
    options?: Pick<LockOptions, 'ttl' | 'signal' | 'reentrant'>,
  ): Promise<T>;
  /** Returns the leader's value, or null if there is no leader. Rejects if no proxy can tell. */
  leader(election: string): Promise<string | null>;
  /** Yields the leader's value, or null if there is no leader: first the current one, and then each change. */
  observe(election: string, options?: { signal?: AbortSignal }): AsyncGenerator<string | null>;
  /** Cancels all waits, and closes the connections after the releases in flight. Locks that are still held expire. */
  close(): void;
}
