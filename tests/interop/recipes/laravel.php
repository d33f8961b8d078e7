<?php
// An application's `artisan`: Laravel's own `schedule:work`, and a `schedule:run` that notes when it is started.

use Illuminate\Console\Scheduling\ScheduleWorkCommand;
use Illuminate\Container\Container;
use Illuminate\Support\Carbon;
use Symfony\Component\Console\Application;

require_once 'Illuminate/Container/autoload.php';
require_once 'Illuminate/Console/autoload.php';

// Every three seconds Laravel's clock jumps into second 0 of the next minute, and stays: a busy machine cannot miss it.
// Not to its very start, which the worker takes for a minute that it has served.
Carbon::setTestNow(fn ($real) => $real->setTimestamp(intdiv(time(), 3) * 60)->setMilliseconds(500));

$artisan = new Application();
$artisan->add(new ScheduleWorkCommand())->setLaravel(new Container());
$artisan->register('schedule:run')->setCode(fn () => passthru('./note ticks'));
$artisan->run();
