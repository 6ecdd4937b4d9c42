-- A sliding-window rate limiter, as an application would write it. KEYS[1] is a sorted set.
-- ARGV: the time and the window in milliseconds, the limit, and a unique request ID.
-- Returns 1 if the call is allowed or else 0, and the number of requests in the window.
local now_ms, window_ms, limit = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3])
redis.call('ZREMRANGEBYSCORE', KEYS[1], '-inf', now_ms - window_ms)
local hits = redis.call('ZCARD', KEYS[1])
if hits >= limit then
  return { 0, hits }
end
redis.call('ZADD', KEYS[1], now_ms, ARGV[4])
redis.call('PEXPIRE', KEYS[1], window_ms)
return { 1, hits + 1 }
