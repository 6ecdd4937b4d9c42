<?php
/*
 * Checks mutual exclusion with Debian's PHP lock libraries.
 *
 * Usage: php lock_libraries.php PORT PORT ROUNDS DIRECTORY
 *
 * The files and the output match those of lock_libraries.js. Each client is a process, so the counters are files too.
 * A counter's value is the size of its file.
 */

error_reporting(E_ALL & ~E_DEPRECATED);
require_once 'Symfony/Component/Lock/autoload.php';
require_once 'Illuminate/Redis/autoload.php';
require_once 'Illuminate/Cache/autoload.php';

const CLIENTS = 5;
const LEASE = 60; // seconds
const SHORT = 1;

function connect(int $nth): Redis
{
    global $argv;
    $redis = new Redis();
    $redis->connect('127.0.0.1', (int) $argv[1 + $nth % 2]);
    return $redis;
}

/* Each entry returns an acquire function for the nth client. That function returns a release function. */
$libraries = [
    'symfony' => function (int $nth, string $name, int $lease): Closure {
        $factory = new Symfony\Component\Lock\LockFactory(new Symfony\Component\Lock\Store\RedisStore(connect($nth)));
        return function () use ($factory, $name, $lease): Closure {
            $lock = $factory->createLock($name, $lease, false);
            $lock->acquire(true);
            $lock->refresh();
            return fn () => $lock->release();
        };
    },
    'laravel' => function (int $nth, string $name, int $lease): Closure {
        global $argv;
        $server = ['host' => '127.0.0.1', 'port' => (int) $argv[1 + $nth % 2], 'database' => 0];
        $redis = new Illuminate\Redis\RedisManager(null, 'phpredis', ['default' => $server]);
        $store = new Illuminate\Cache\RedisStore($redis, 'cache:');
        return function () use ($store, $name, $lease): Closure {
            $lock = $store->lock($name, $lease);
            $lock->betweenBlockedAttemptsSleepFor(10)->block(30);
            return fn () => $lock->release();
        };
    },
];

function path(string $name): string
{
    global $argv;
    return "$argv[4]/$name";
}

function increment(string $name): void
{
    file_put_contents(path($name), '.', FILE_APPEND);
}

function waitFor(string $name): void
{
    while (!file_exists(path($name))) usleep(10000);
}

function client(Closure $take, string $library, int $rounds): void
{
    $inside = fopen(path("$library.inside"), 'c'); // A holder also locks this file, so a second one cannot.
    waitFor('start');
    for ($done = 0; $done < $rounds;) {
        try {
            $release = $take();
            increment(flock($inside, LOCK_EX | LOCK_NB) ? "$library.held" : "$library.twice");
            waitFor('release');
            usleep(5000);
            increment("$library.taken");
            $done++;
            flock($inside, LOCK_UN);
            $release();
        } catch (Exception $e) {
            increment("$library.thrown");
            file_put_contents(path("$library.why"), (string) $e);
            usleep(20000);
        }
    }
}

/* Returns how many ms another client waits for an abandoned lock. */
function expire(Closure $library, string $name): int
{
    $take = $library(0, $name, SHORT);
    $other = $library(1, $name, LEASE);
    $began = hrtime(true);
    $kept = $take();
    $release = $other();
    $waited = hrtime(true) - $began;
    $release();
    return (int) ceil($waited / 1e6);
}

$children = [];
foreach ($libraries as $name => $library) {
    $lock = 'lock:' . uniqid("$name:");
    for ($nth = 0; $nth < CLIENTS; $nth++) {
        $child = pcntl_fork();
        if ($child === 0) {
            client($library($nth, $lock, LEASE), $name, (int) $argv[3]);
            exit(0);
        }
        $children[$name][] = $child;
    }
}
foreach ($libraries as $name => $library) {
    $expired[$name] = expire($library, 'lock:' . uniqid("$name:"));
    touch(path("$name.ready"));
}
foreach ($libraries as $name => $library) {
    foreach ($children[$name] as $child) pcntl_waitpid($child, $status);
    $count = ['library' => $name, 'expired' => $expired[$name], 'why' => (string) @file_get_contents(path("$name.why"))];
    foreach (['taken' => 'taken', 'together' => 'twice', 'thrown' => 'thrown'] as $field => $file) {
        $count[$field] = (int) @filesize(path("$name.$file"));
    }
    echo json_encode($count) . "\n";
}
