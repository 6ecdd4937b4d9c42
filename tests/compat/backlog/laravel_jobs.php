<?php
/* Laravel's queue for test_queue_backlog.py. A third of the jobs are delayed, and every tenth is released once. */

error_reporting(E_ALL & ~E_DEPRECATED);
require_once 'Illuminate/Queue/autoload.php';
require_once 'Illuminate/Redis/autoload.php';

class Report
{
    public function fire($job, array $data): void
    {
        if ($data['n'] % 10 === 0 && $job->attempts() === 1) {
            $job->release();
            return;
        }
        echo "{$data['n']}\n";
        $job->delete();
    }
}

[, $action, $port, $count] = $argv;
$app = new Illuminate\Container\Container();
$connection = ['host' => '127.0.0.1', 'port' => (int) $port, 'prefix' => $argv[4] ?? ''];
$redis = new Illuminate\Redis\RedisManager($app, 'phpredis', ['default' => $connection]);
$queue = new Illuminate\Queue\RedisQueue($redis, 'default', null, 600, 1);
$queue->setContainer($app);

if ($action === 'enqueue') {
    for ($n = 0; $n < $count; $n++) {
        $n % 3 === 0 ? $queue->later(-1, 'Report', ['n' => $n]) : $queue->push('Report', ['n' => $n]);
    }
    exit(0);
}
// phpredis reports some error replies only through getLastError().
while (!$error = $queue->getConnection()->getLastError()) {
    $queue->pop()?->fire();
}
throw new RuntimeException($error);
