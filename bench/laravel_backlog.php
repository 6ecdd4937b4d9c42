<?php
/*
 * The Laravel workload of transactions.py: the default Redis queue, with jobs of about 1 KB. As in a Laravel application,
 * the environment variable REDIS_PREFIX sets a prefix for all keys.
 *
 *   PORT fill JOBS      Adds that many jobs.
 *   PORT delay JOBS     Adds that many jobs that are due in a day.
 *   PORT overdue JOBS   Adds that many delayed jobs whose time has come. The next pop moves all of them to the queue.
 *   PORT work SECONDS   Adds and processes one job at a time, so that the backlog stays constant. Prints jobs per second.
 *   PORT pop 1          Processes one job. Prints the time that it took, in milliseconds.
 */

error_reporting(E_ALL & ~E_DEPRECATED);
require_once 'Illuminate/Queue/autoload.php';
require_once 'Illuminate/Redis/autoload.php';

[, $port, $action, $amount] = $argv;
$app = new Illuminate\Container\Container();
$redis = new Illuminate\Redis\RedisManager($app, 'phpredis', [
    'options' => ['prefix' => getenv('REDIS_PREFIX') ?: ''],
    'default' => ['host' => '127.0.0.1', 'port' => (int) $port],
]);
$queue = new Illuminate\Queue\RedisQueue($redis, 'default', null, 90);
$queue->setContainer($app);
$data = ['text' => bin2hex(random_bytes(400))];

function process(Illuminate\Queue\RedisQueue $queue): void
{
    // phpredis reports some error replies only through getLastError().
    $job = $queue->pop() ?? throw new RuntimeException($queue->getConnection()->getLastError() ?? 'the queue is empty');
    $job->delete();
}

try {
    if ($action === 'work') {
        $queue->push('Welcome', $data);
        process($queue); // The first job loads the scripts, and is not measured.
        $began = microtime(true);
        for ($jobs = 0; ($elapsed = microtime(true) - $began) < $amount; $jobs++) {
            $queue->push('Welcome', $data);
            process($queue);
        }
        echo $jobs / $elapsed, "\n";
    } elseif ($action === 'pop') {
        $began = microtime(true);
        process($queue);
        echo (microtime(true) - $began) * 1000, "\n";
    } else {
        for ($n = 0; $n < $amount; $n++) {
            $action === 'fill' ? $queue->push('Welcome', $data) : $queue->later($action === 'delay' ? 86400 : -1, 'Welcome', $data);
        }
    }
} catch (Throwable $error) {
    fwrite(STDERR, $error->getMessage() . "\n");
    exit(1);
}
