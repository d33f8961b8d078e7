<?php
// Laravel's scheduler and cache locks on two hosts, whose keys are adopted.

use Illuminate\Cache\{RedisStore, Repository};
use Illuminate\Console\Scheduling\{CacheEventMutex, CacheSchedulingMutex, EventMutex, Schedule, SchedulingMutex};
use Illuminate\Container\Container;
use Illuminate\Contracts\Cache\Factory;
use Illuminate\Redis\RedisManager;

foreach (['Container', 'Cache', 'Redis', 'Console'] as $part) {
    require_once "Illuminate/$part/autoload.php";
}

/** An application with a connection of its own. */
final class Host implements Factory
{
    private Repository $cache;
    public Schedule $schedule;
    public object $task;

    public function __construct()
    {
        $app = Container::setInstance(new Container());
        $server = ['host' => '127.0.0.1', 'port' => (int) getenv('ADOPTING_PORT'), 'database' => 1];
        $this->cache = new Repository(new RedisStore(new RedisManager($app, 'phpredis', ['default' => $server]), 'adopted:laravel'));
        $app->instance(EventMutex::class, new CacheEventMutex($this));
        $app->instance(SchedulingMutex::class, new CacheSchedulingMutex($this));
        $this->schedule = new Schedule('UTC');
        $this->task = $this->schedule->call(fn () => 1)->name('report')->onOneServer()->withoutOverlapping();
    }

    public function store($name = null)
    {
        return $this->cache;
    }
}

function expect(string $what, array $found, array $wanted): void
{
    if ($found !== $wanted) {
        throw new Exception("$what: " . json_encode($found));
    }
}

$hosts = [new Host(), new Host()];
$now = new DateTimeImmutable();
expect('onOneServer', array_map(fn ($host) => $host->schedule->serverShouldRun($host->task, $now), $hosts), [true, false]);

// Its lock is one of 86,400 s, and that of onOneServer one of 3,600 s. The proxies have the default limits on ttls.
[$one, $other] = array_column($hosts, 'task');
expect('withoutOverlapping', [$one->mutex->create($one), $other->mutex->create($other), $other->mutex->exists($other)], [true, false, true]);
$one->mutex->forget($one);
expect('the next run', [$other->mutex->exists($other), $other->mutex->create($other)], [false, true]);

foreach ([0, 120, 86400] as $seconds) {
    [$one, $other] = array_map(fn ($host) => $host->store()->lock("import-$seconds", $seconds), $hosts);
    $found = [$one->get(), $other->get(), $other->release(), $one->release(), $other->get()];
    expect("Cache::lock for $seconds s", $found, [true, false, false, true, true]);
}

// A lock without an expiry stays on the upstream.
$upstream = new Redis();
$upstream->connect('127.0.0.1', (int) getenv('UPSTREAM_PORT'));
$upstream->select(1);
$lives_there = fn (int $seconds) => !str_starts_with($upstream->get($upstream->keys("*import-$seconds")[0]), 'redlock-proxy:shadow');
expect('locks on the upstream', array_map($lives_there, [0, 120]), [true, (bool) getenv('LOCKS_ON_UPSTREAM')]);
echo "Laravel's scheduler and Cache::lock on two hosts\n";
