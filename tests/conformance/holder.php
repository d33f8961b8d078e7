<?php

declare(strict_types=1);

require __DIR__ . '/../../examples/php/Lock.php';

$redis = new Redis();
$redis->connect('127.0.0.1', (int) getenv('PROXY_PORT'));
$lock = Lock::take($redis, getenv('KEY'), 15_000);
for ($pause = 1_000_000 * (int) getenv('BLOCK_S'); ; $pause = 200_000) {
    $began = (int) (microtime(true) * 1000);
    $lock->isGoodFor(1000) || exit(1);
    echo $began, "\n";
    usleep($pause);
}
