<?php
/* Uses Laravel's cache and queue components with the recipe's files, which must be in ./config. */

error_reporting(E_ALL & ~E_DEPRECATED);
foreach (['Cache', 'Queue', 'Redis'] as $component) {
    require_once "Illuminate/$component/autoload.php";
}

function check(bool $condition, string $what): void
{
    if (!$condition) {
        throw new RuntimeException("Failed: $what");
    }
}

class Welcome
{
    public function fire($job, array $data): void
    {
        echo "Sent mail to {$data['to']}\n";
        $job->delete();
    }
}

$app = new Illuminate\Container\Container();
$config = [];
foreach (['database', 'cache', 'queue'] as $file) {
    foreach (require getcwd() . "/config/$file.php" as $name => $value) {
        $config["$file.$name"] = $value;
        foreach (is_array($value) ? $value : [] as $key => $entry) {
            $config["$file.$name.$key"] = $entry;
        }
    }
}
$app->instance('config', new Illuminate\Support\Fluent($config));
$app->instance('redis', new Illuminate\Redis\RedisManager($app, $config['database.redis.client'], $config['database.redis']));

$cache = (new Illuminate\Cache\CacheManager($app))->store();
$queues = new Illuminate\Queue\QueueManager($app);
$queues->addConnector('redis', fn () => new Illuminate\Queue\Connectors\RedisConnector($app['redis']));
$queue = $queues->connection();

$queue->push('Welcome', ['to' => 'ann']);
$queue->later(-1, 'Welcome', ['to' => 'bob']);

$cache->put('visits', 1, 60);
check($cache->increment('visits') === 2, 'increment');
check($cache->lock('report', 60, 'first')->get(), 'acquire a lock');
$cache->flush();
check($cache->get('visits') === null, 'flush');
check(!$cache->lock('report', 60)->get(), 'keep the lock through a flush');
check((bool) $cache->restoreLock('report', 'first')->release(), 'release the lock');

while ($job = $queue->pop()) {
    $job->fire();
}
check($queue->size() === 0, 'empty the queue');
echo "single keys work\n";

$entries = [];
foreach (range(1, 20) as $n) {
    $entries["page:$n"] = "text $n";
}
$cache->putMany($entries, 60);
check($cache->many(array_keys($entries)) === $entries, 'putMany');
echo "bulk writes work\n";
