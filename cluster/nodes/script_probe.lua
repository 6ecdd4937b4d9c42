-- Shows whether a primary can run scripts with keys. MEMORY USAGE takes a key, but does not count as a keyspace miss or
-- publish a keyspace event.
redis.call('PING')
redis.call('MEMORY', 'USAGE', KEYS[1])
return 1
