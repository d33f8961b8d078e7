<?php

// phpredis' session handler with locking, on two hosts that each have their own proxy. The session is stored on the upstream,
// and its lock is adopted.

declare(strict_types=1);

require __DIR__ . '/../phpredis/support.php';

const WORKERS = 4;
const REQUESTS = 25;

// Without a lock, phpredis only emits a notice and runs the request anyway.
set_error_handler(fn (int $level, string $message) => fail($message));
ini_set('session.save_handler', 'redis');
ini_set('session.use_cookies', '0');
ini_set('session.cache_limiter', '');
ini_set('redis.session.locking_enabled', '1');
ini_set('redis.session.lock_expire', '600');
ini_set('redis.session.lock_retries', '-1');
ini_set('redis.session.lock_wait_time', '3000');

function start_session(string $port, string $id): void
{
    ini_set('session.save_path', "tcp://127.0.0.1:$port");
    session_id($id);
    same(true, session_start(), 'session_start()');
}

$ports = [env('ADOPTING_PORT'), env('SECOND_ADOPTING_PORT')];
$id = bin2hex(random_bytes(13));
$lock = "PHPREDIS_SESSION:{$id}_LOCK";

// Each request reads and rewrites the whole session, which loses updates unless the lock excludes the others.
join_children(...array_map(fn (int $worker) => begin(function () use ($ports, $worker, $id) {
    for ($request = 0; $request < REQUESTS; $request++) {
        start_session($ports[$worker % 2], $id);
        $_SESSION['requests'] = ($_SESSION['requests'] ?? 0) + 1;
        session_write_close();
    }
}), range(1, WORKERS)));

start_session($ports[0], $id);
same(WORKERS * REQUESTS, $_SESSION['requests'], 'the requests counted in the session');
same(1, connect($ports[1])->exists($lock), 'the lock, seen through the other proxy');
$is_shadow = str_starts_with(connect(env('UPSTREAM_PORT'))->get($lock), 'redlock-proxy:shadow');
same(!getenv('LOCKS_ON_UPSTREAM'), $is_shadow, 'whether the upstream has only a shadow');
session_write_close();
same(0, connect($ports[1])->exists($lock), 'the lock after the request');
echo 'phpredis ' . phpversion('redis') . " session locking through two proxies\n";
