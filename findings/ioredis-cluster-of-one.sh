#!/usr/bin/env bash
# ioredis cannot connect to a single-node cluster.
#
# Versions: ioredis 5.11.1, node-redis 5.12.5 and Redis 7.0.15.
# Expected: A cluster client works with one node that owns all slots.
# Observed: A node that has never met another reports an empty address in CLUSTER SLOTS, which means "the address that
#           you connected to". node-redis handles this. ioredis fails with "None of startup nodes is available".
# Impact:   Small test clusters need cluster-announce-ip. CLUSTER MEET with the node's own address does not help.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
apt-cache show redis-tools >/dev/null 2>&1 || apt-get -qq update
apt-get -qq -o APT::Sandbox::User=root download redis-{server,tools}=5:7.0.15* lib{atomic1,jemalloc2,lzf1,ssl3}
for deb in *.deb; do dpkg-deb -x "$deb" .; done
libs=$(echo "$dir"/usr/lib/*-linux-gnu)
export PATH="$dir/usr/bin:$PATH" LD_LIBRARY_PATH="$libs"
npm install --loglevel=error --no-audit --no-fund ioredis@5.11.1 redis@5.12.5 >/dev/null
port=$((10000 + RANDOM % 20000))
while (: <"/dev/tcp/127.0.0.1/$port" || : <"/dev/tcp/127.0.0.1/$((port + 1))") 2>/dev/null; do port=$((port + 2)); done
redis-server --port "$port" --cluster-port $((port + 1)) --unixsocket s --cluster-enabled yes --save '' >log &
timeout 60 bash -c 'until redis-cli -s s ping; do sleep 0.1; done' >/dev/null 2>&1
redis-cli -s s cluster addslotsrange 0 16383 >/dev/null
until redis-cli -s s set a 1 | grep -q OK; do sleep 0.1; done

cat >test.js <<'JS'
const port = +process.argv[2];
const { Cluster } = require('ioredis');
const { createCluster } = require('redis');
const answer = (promise) => promise.then(String, (error) => error.message);
const ioredis = () => {
    // Without a limit, it would retry forever.
    const cluster = new Cluster([{ host: '127.0.0.1', port }], { clusterRetryStrategy: (n) => (n > 3 ? null : 50) });
    cluster.on('error', () => {});
    return answer(cluster.get('a')).finally(() => cluster.disconnect());
};
(async () => {
    console.log('ioredis:', await ioredis());
    const nodeRedis = createCluster({ rootNodes: [{ url: `redis://127.0.0.1:${port}` }] }).on('error', () => {});
    await nodeRedis.connect();
    console.log('node-redis:', await nodeRedis.get('a'));
    await nodeRedis.sendCommand(undefined, false, ['CONFIG', 'SET', 'cluster-announce-ip', '127.0.0.1']);
    console.log('ioredis, address announced:', await ioredis());
    process.exit();
})();
JS
node test.js "$port" | tee seen
[ "$(cat seen)" = 'ioredis: None of startup nodes is available
node-redis: 1
ioredis, address announced: 1' ]
