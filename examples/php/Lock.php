<?php

declare(strict_types=1);

/**
 * A lock held through redlock-proxy. Copy this file into your project; it needs only phpredis.
 * It does not renew by itself: extend it between steps, each shorter than the ttl.
 */
final class Lock
{
    private function __construct(
        private readonly Redis $redis,
        private readonly string $key,
        private readonly int $ttl,
        public readonly string $owner,
        private readonly string $token,
        private float $end,
    ) {
    }

    /**
     * Returns null if another client holds the lock. A worker that retries after a broken connection passes the same
     * owner, and takes its lock over. If the first request arrives after that, the lock is lost. Workers that must
     * exclude each other need different owners.
     */
    public static function take(Redis $redis, string $key, int $ttl, ?string $owner = null): ?self
    {
        $owner ??= gethostname() . ':' . getmypid() . ':' . bin2hex(random_bytes(4));
        $asked = self::now();
        $reply = self::ask($redis, 'RLOCK', $key, $ttl, 'OWNER', $owner, 'TAKEOVER');
        // phpredis returns the null reply of a refusal as an empty array.
        return $reply === [] ? null : new self($redis, $key, $ttl, $owner, $reply[0], $asked + $reply[1]);
    }

    /**
     * Call before each step that must not run twice, with its maximum duration in milliseconds. Returns false if the
     * lock is lost: stop the work.
     */
    public function isGoodFor(float $milliseconds): bool
    {
        if ($this->end - self::now() < $milliseconds) {
            $asked = self::now();
            // WITHIN must be the remaining validity, and a success counts only before that ends.
            $within = max(0, (int) ($this->end - $asked));
            $validity = self::ask($this->redis, 'REXTEND', $this->key, $this->token, $this->ttl, 'WITHIN', $within);
            $isLate = $within > 0 && self::now() >= $this->end;
            $this->end = $validity === false || $isLate ? 0 : $asked + $validity;
        }
        return $this->end - self::now() >= $milliseconds;
    }

    /** Returns false if the lock was no longer held. */
    public function release(): bool
    {
        return self::ask($this->redis, 'RUNLOCK', $this->key, $this->token) === 1;
    }

    /** phpredis returns false for both NOQUORUM and null; only the last error distinguishes them. */
    private static function ask(Redis $redis, string|int ...$command): mixed
    {
        $redis->clearLastError();
        $reply = $redis->rawCommand(...$command);
        return $redis->getLastError() === null ? $reply : throw new RedisException($redis->getLastError());
    }

    /** Milliseconds. A validity counts from before the request, since the reply's time in transit is unknown. */
    private static function now(): float
    {
        return hrtime(true) / 1e6;
    }
}
