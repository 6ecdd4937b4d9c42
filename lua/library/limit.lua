-- Limiters: one key each, which is gone when it has nothing to say. All answer {allowed, remaining, retry_after_ms}: 1 or 0; how
-- much is left; and if not allowed, after how long the same call is. What is refused does not count. A cost of 0 only looks.

local function allowed(remaining)
  return { 1, math.max(0, remaining), 0 }
end

local function denied(remaining, retry_after_ms)
  return { 0, math.max(0, remaining), math.max(1, retry_after_ms) }
end

local function never(cost, limit)
  return cost > limit and refuse(('The cost of %.0f exceeds the limit of %.0f. Lower the cost or raise the limit.'):format(cost, limit))
end

-- Fixed window: a counter that begins with the first request and expires with its window.
define('kw_limit_fixed', 'key', 'limit:1 window_ms:1 [cost:0]', function(keys, limit, window_ms, cost)
  cost = cost or 1
  if cost > limit then return never(cost, limit) end
  local used = tonumber(redis.call('GET', keys[1]) or 0)
  if used + cost <= limit then
    if cost > 0 then redis.call('INCRBY', keys[1], cost) end
    if cost > 0 and used == 0 then redis.call('PEXPIRE', keys[1], window_ms) end
    return allowed(limit - used - cost)
  end
  local left = redis.call('PTTL', keys[1])
  if left < 0 or left > window_ms then -- a counter without an end, or of a time when windows were longer
    redis.call('PEXPIRE', keys[1], window_ms)
    left = window_ms
  end
  return denied(limit - used, left + 1) -- a key is gone in the millisecond after its last
end)

-- Token bucket: `refill` tokens come back in each period, evenly, up to `capacity`. The key has what is missing and since when.
-- Tokens times milliseconds are whole numbers, so that nothing is lost by rounding, however many calls there are.
define('kw_limit_bucket', 'key', 'capacity:1 refill:1 period_ms:1 [cost:0]', function(keys, capacity, refill, period_ms, cost)
  cost = cost or 1
  if cost > capacity then return never(cost, capacity) end
  local full, wanted, now = capacity * period_ms, cost * period_ms, now_ms()
  local missing = 0
  local state = redis.call('GET', keys[1])
  if state then
    local tokens, at = state:match('^(%S+) (%d+)$')
    if not tokens then return refuse('The key does not hold a token bucket. Use a separate key for each limiter.') end
    at = tonumber(at)
    now = math.max(now, at) -- the clock of a new primary may be behind
    missing = math.max(0, math.floor(tokens * period_ms + 0.5) - (now - at) * refill)
  end
  if missing + wanted > full then
    return denied(math.floor((full - missing) / period_ms), math.ceil((missing + wanted - full) / refill))
  end
  missing = missing + wanted
  if cost > 0 then
    local new = ('%.17g %.0f'):format(missing / period_ms, now)
    redis.call('SET', keys[1], new, 'PX', math.ceil(missing / refill))
  end
  return allowed(math.floor((full - missing) / period_ms))
end)

-- Sliding window: never more than `limit` in any window, wherever it begins. The key is a list of pairs, the oldest first: a time,
-- and how much was allowed up to then in all. The first pair has left the window; what came after it counts.
-- The first EXACT pairs are one a request. Beyond that the requests of one hundredth of the window share a pair and leave
-- together, with the last of them. So a limiter of a million requests takes no more than 4 KB.
local EXACT, PARTS = 128, 100

local function pair(key, index)
  local found = redis.call('LRANGE', key, index, index + 1)
  return tonumber(found[1]), tonumber(found[2])
end

-- Forgets what has left the window; answers how much that was in all.
local function left_behind(key, until_ms)
  local oldest = redis.call('LRANGE', key, 0, 3)
  while oldest[3] and tonumber(oldest[3]) <= until_ms do
    redis.call('LPOP', key, 2)
    oldest = redis.call('LRANGE', key, 0, 3)
  end
  return tonumber(oldest[2])
end

local function count_in(key, now, last_at, total, window_ms)
  local slice = window_ms / PARTS
  local together = last_at == now or math.floor(last_at / slice) == math.floor(now / slice) and redis.call('LLEN', key) > 2 * EXACT
  if together then
    redis.call('LSET', key, -2, now)
    redis.call('LSET', key, -1, total)
  else
    redis.call('RPUSH', key, now, total)
  end
  redis.call('PEXPIRE', key, window_ms)
end

define('kw_limit_window', 'key', 'limit:1 window_ms:1 [cost:0]', function(keys, limit, window_ms, cost)
  cost = cost or 1
  if cost > limit then return never(cost, limit) end
  local key, now = keys[1], now_ms()
  local last_at, total = pair(key, -2)
  if not last_at then
    if cost == 0 then return allowed(limit) end
    last_at, total = 0, 0
    redis.call('RPUSH', key, last_at, total)
  end
  now = math.max(now, last_at) -- the clock of a new primary may be behind
  local used = total - left_behind(key, now - window_ms)
  if used + cost <= limit then
    if cost > 0 then count_in(key, now, last_at, total + cost, window_ms) end
    return allowed(limit - used - cost)
  end
  local index, at, upto = 2, pair(key, 2)
  while upto < total + cost - limit do
    index = index + 2
    at, upto = pair(key, index)
  end
  return denied(limit - used, at + window_ms - now)
end)
