<?php
/*
 * Checks mutual exclusion with Debian's PHP lock libraries on the lock prefix.
 *
 * Usage: php lock_libraries.php PORT PORT ROUNDS
 *
 * The output matches that of lock_libraries.js. Each client is a process, so the counters are Redis keys outside the
 * lock prefix.
 */

error_reporting(E_ALL & ~E_DEPRECATED);
require_once 'Symfony/Component/Lock/autoload.php';
require_once 'Illuminate/Redis/autoload.php';
require_once 'Illuminate/Cache/autoload.php';

const CLIENTS = 5;
const LEASE = 20; // seconds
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

function client(Closure $take, string $count, int $rounds, Redis $redis): void
{
    for ($done = 0; $done < $rounds;) {
        try {
            $release = $take();
            if ($redis->incr("$count:inside") > 1) $redis->incr("$count:together");
            usleep(5000);
            $redis->incr("$count:taken");
            $done++;
            $redis->decr("$count:inside");
            $release();
        } catch (Exception $e) {
            $redis->incr("$count:thrown");
            $redis->set("$count:why", (string) $e);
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
    $id = uniqid("$name:");
    for ($nth = 0; $nth < CLIENTS; $nth++) {
        $child = pcntl_fork();
        if ($child === 0) {
            client($library($nth, "lock:$id", LEASE), "count:$id", (int) $argv[3], connect($nth));
            exit(0);
        }
        $children[$name][] = $child;
    }
    $ids[$name] = $id;
}
foreach ($libraries as $name => $library) {
    $expired = expire($library, 'lock:' . uniqid("$name:"));
    foreach ($children[$name] as $child) pcntl_waitpid($child, $status);
    $count = ['library' => $name, 'expired' => $expired, 'why' => connect(0)->get("count:{$ids[$name]}:why")];
    foreach (['taken', 'together', 'thrown'] as $what) $count[$what] = (int) connect(0)->get("count:{$ids[$name]}:$what");
    echo json_encode($count), "\n";
}
