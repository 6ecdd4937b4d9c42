#!/usr/bin/env bash
# One error reply ends all subscriptions of Bun's Redis client, but a lost connection does not.
#
# Versions: Bun 1.5.0 and Redis 7.0.15.
# Expected: An error reply fails only its own command.
# Observed: After CLIENT KILL, a subscriber reconnects and subscribes again. After the server has denied a second channel,
#           the client closes its connection and does not reconnect, so the first channel has no subscriber either.
# Impact:   A process that handles the failed command keeps running, and receives no more messages.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
apt-cache show redis-tools >/dev/null 2>&1 || apt-get -qq update
apt-get -qq -o APT::Sandbox::User=root download redis-{server,tools}=5:7.0.15* lib{atomic1,jemalloc2,lzf1,ssl3}
for deb in *.deb; do dpkg-deb -x "$deb" .; done
libs=$(echo "$dir"/usr/lib/*-linux-gnu)
export PATH="$dir/usr/bin:$PATH" LD_LIBRARY_PATH="$libs"
npm install --loglevel=error --no-audit --no-fund bun@1.5.0 >/dev/null
redis-server --port 0 --unixsocket s --save '' >log &
r() { redis-cli -s "$dir/s" "$@"; }
timeout 60 bash -c 'until redis-cli -s s ping; do sleep 0.1; done' >/dev/null 2>&1
r ACL SETUSER default resetchannels '&news' >/dev/null

cat >test.js <<'JS'
import { RedisClient } from 'bun';

const url = `redis+unix://${import.meta.dir}/s`;
const [admin, subscriber] = [new RedisClient(url), new RedisClient(url)];
async function report(event) {
    await Bun.sleep(3000);
    console.log(`${event}: connected ${subscriber.connected}, receivers ${await admin.publish('news', 'text')}`);
}

await subscriber.subscribe('news', () => {});
await admin.send('CLIENT', ['KILL', 'TYPE', 'pubsub']);
await report('lost connection');
await subscriber.subscribe('other', () => {}).catch(() => {});
await report('error reply');
process.exit();
JS
node_modules/.bin/bun test.js | tee seen
[ "$(cat seen)" = 'lost connection: connected true, receivers 1
error reply: connected false, receivers 0' ]
