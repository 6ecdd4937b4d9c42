"""Imitates how Dramatiq, Resque and sidekiq-unique-jobs use their keys, because Debian, npm and conda-forge lack them."""

import json
import os
import sys
import time
import uuid

import redis

action, port, count, library, *options = sys.argv[1:]
client = redis.Redis("127.0.0.1", int(port))


class Dramatiq:
    """One script does everything. It declares only the namespace, and can list keys."""

    SCRIPT = """
        local step, worker, id = unpack(ARGV)
        local waiting, bodies = KEYS[1] .. ':default', KEYS[1] .. ':default.msgs'
        local taken = KEYS[1] .. ':__acks__.' .. worker .. '.default'
        redis.call('ZADD', KEYS[1] .. ':__heartbeats__', 0, worker)
        if step == 'add' then
            return {redis.call('HSET', bodies, id, ARGV[4]), redis.call('RPUSH', waiting, id)}
        elseif step == 'take' then
            id = redis.call('LPOP', waiting)
            return id and redis.call('SADD', taken, id) and redis.call('HGET', bodies, id)
        elseif step == 'finish' then
            return redis.call('SREM', taken, id) + redis.call('HDEL', bodies, id)
        end
        return redis.call('KEYS', taken .. '*')"""

    def __init__(self, namespace="dramatiq"):
        self.namespace, self.script = namespace, client.register_script(self.SCRIPT)

    def run(self, step, *arguments):
        return self.script([self.namespace], [step, os.getpid(), *arguments])

    def enqueue(self, job):
        self.run("add", job["id"], json.dumps(job))

    def work(self):
        while not (text := self.run("take")):
            time.sleep(0.1)
        job = json.loads(text)
        assert self.run("finish", job["id"]) == 2
        os.write(1, b"%d\n" % job["n"])


class Resque:
    def enqueue(self, job):
        client.pipeline(transaction=False).sadd("resque:queues", "mail").rpush("resque:queue:mail", json.dumps(job)).execute()

    def work(self):
        while not (text := client.lpop("resque:queue:mail")):
            time.sleep(0.1)
        client.set("resque:worker:host:1:mail", text)
        os.write(1, b"%d\n" % json.loads(text)["n"])
        done = client.pipeline(transaction=False).delete("resque:worker:host:1:mail")
        done.incr("resque:stat:processed").incr("resque:stat:processed:host:1:mail").execute()


class UniqueJobs:
    """Each job holds a lock from before it is pushed until it has run. Every script declares eight keys."""

    LOG = """
        redis.call('ZADD', KEYS[6], ARGV[2], ARGV[1] .. ARGV[2])
        redis.call('ZREMRANGEBYRANK', KEYS[6], 0, -1000)
        redis.call('PUBLISH', KEYS[6], redis.call('ZCARD', KEYS[6]))"""
    REQUEST = """
        assert(redis.call('LLEN', KEYS[2]) + redis.call('HLEN', KEYS[4]) == 0)
        assert(redis.call('SET', KEYS[1], ARGV[1], 'NX'))
        redis.call('LPUSH', KEYS[2], ARGV[1])"""
    ACQUIRE = """
        assert(redis.call('LREM', KEYS[3], 0, ARGV[1]) == 1)
        assert(redis.call('HSETNX', KEYS[4], ARGV[1], ARGV[2]) == 1)
        redis.call('ZADD', KEYS[7], ARGV[2], KEYS[1])"""
    RELEASE = """
        assert(redis.call('HDEL', KEYS[4], ARGV[1]) == 1)
        assert(redis.call('ZREM', KEYS[7], KEYS[1]) == 1)
        redis.call('UNLINK', KEYS[1], KEYS[3], KEYS[5])
        redis.call('LPUSH', KEYS[2], 'free')
        redis.call('EXPIRE', KEYS[2], 5)"""

    def keys(self, job):
        own = [job["id"] + suffix for suffix in ("", ":QUEUED", ":PRIMED", ":LOCKED", ":INFO")]
        return ["uniquejobs:" + name for name in (*own, "changelog", "digests", "expiring_digests")]

    def run(self, script, job):
        client.register_script(script + self.LOG)(self.keys(job), [job["id"], time.time()])

    def enqueue(self, job):
        self.run(self.REQUEST, job)
        client.lmove(*self.keys(job)[1:3])
        self.run(self.ACQUIRE, job)
        client.pipeline().sadd("queues", "default").lpush("queue:default", json.dumps(job)).execute()

    def work(self):
        job = json.loads(client.brpop("queue:default")[1])
        assert client.hexists(self.keys(job)[3], job["id"])
        self.run(self.RELEASE, job)
        os.write(1, b"%d\n" % job["n"])


queue = {"dramatiq": Dramatiq, "resque": Resque, "sidekiq-unique-jobs": UniqueJobs}[library](*options)
if action == "enqueue":
    for n in range(int(count)):
        queue.enqueue({"id": uuid.uuid4().hex, "n": n})
else:
    while True:
        queue.work()
