#!lua name=PROXY_LIBRARY
-- A function library in which the proxies keep state on the shards. See proxy/acl/marker.h and proxy/keyspace/fingerprint.h.
-- Proxies of different versions compare this text, so the code must not change, not even its spacing.
redis.register_function('PROXY_FUNCTION', function() end)
