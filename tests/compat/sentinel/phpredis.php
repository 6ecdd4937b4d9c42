<?php
// For test_sentinel_clients.py: increments a counter forever. phpredis leaves discovery to the application, so each
// iteration queries the Sentinels and connects, as a web request does.

function find_master(): array
{
    foreach (explode(' ', getenv('SENTINEL_PORTS')) as $port) {
        try {
            $sentinel = version_compare(phpversion('redis'), '6', '>=')
                ? new RedisSentinel(['host' => '127.0.0.1', 'port' => (int) $port, 'auth' => 'watch', 'readTimeout' => 2])
                : new RedisSentinel('127.0.0.1', (int) $port, 0, null, 0, 2, 'watch');
            if ($address = $sentinel->getMasterAddrByName('mymaster')) {
                return $address;
            }
        } catch (RedisException $error) {
            echo "notice {$error->getMessage()}\n";
        }
    }
    throw new RedisException('No Sentinel reports a master');
}

echo 'version ', phpversion('redis'), "\n";
for (;; usleep(50000)) {
    $started = microtime(true);
    try {
        [$host, $port] = find_master();
        $redis = new Redis();
        $redis->connect($host, (int) $port, 0, null, 0, 2);
        $redis->auth('data');
        $redis->incr('phpredis') or throw new RedisException($redis->getLastError());
        $redis->close();
        printf("ok %f %f\n", $started, microtime(true));
    } catch (RedisException $error) { // an application would fail this one request
        echo "error {$error->getMessage()}\n";
    }
}
