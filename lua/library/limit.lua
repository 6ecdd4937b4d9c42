-- Rate limiters. Each one uses one key, which expires when it is no longer needed. All of them return
-- {allowed, remaining, retry_after_ms}: 1 or 0, the remaining quota, and for a denied call, the time until it would be allowed.
-- Denied calls do not count. A cost of 0 only reads the state.

local function allowed(remaining)
  return { 1, math.max(0, remaining), 0 }
end

local function denied(remaining, retry_after_ms)
  return { 0, math.max(0, remaining), math.max(1, retry_after_ms) }
end

local function cost_too_high(cost, limit)
  return cost > limit and error_reply(('The cost of %.0f exceeds the limit of %.0f. Lower the cost or raise the limit.'):format(cost, limit))
end

-- Fixed window: a counter that starts with the first request and expires at the end of the window.
define('kw_limit_fixed', 'key', 'limit:1 window_ms:1 [cost:0]', function(keys, limit, window_ms, cost)
  cost = cost or 1
  if cost > limit then
    return cost_too_high(cost, limit)
  end
  local used = tonumber(redis.call('GET', keys[1]) or 0)
  if used + cost <= limit then
    if cost > 0 then
      redis.call('INCRBY', keys[1], cost)
    end
    if cost > 0 and used == 0 then
      redis.call('PEXPIRE', keys[1], window_ms)
    end
    return allowed(limit - used - cost)
  end
  local ttl_ms = redis.call('PTTL', keys[1])
  if ttl_ms < 0 or ttl_ms > window_ms then -- the counter has no expiry time, or is from a longer window
    redis.call('PEXPIRE', keys[1], window_ms)
    ttl_ms = window_ms
  end
  return denied(limit - used, ttl_ms + 1) -- a key still exists in the millisecond in which its TTL is 0
end)

-- Token bucket: `refill` tokens are added evenly over each period, up to `capacity`. The key stores the number of missing
-- tokens and a timestamp. The calculation uses tokens times milliseconds, which are integers, so rounding errors cannot add up.
define('kw_limit_bucket', 'key', 'capacity:1 refill:1 period_ms:1 [cost:0]', function(keys, capacity, refill, period_ms, cost)
  cost = cost or 1
  if cost > capacity then
    return cost_too_high(cost, capacity)
  end
  local full, wanted, now = capacity * period_ms, cost * period_ms, now_ms()
  local missing = 0
  local state = redis.call('GET', keys[1])
  if state then
    local tokens, time_ms = state:match('^(%S+) (%d+)$')
    if not tokens then
      return error_reply('The key does not hold a token bucket. Use a separate key for each limiter.')
    end
    time_ms = tonumber(time_ms)
    now = math.max(now, time_ms) -- the clock of a new primary may be behind
    missing = math.max(0, math.floor(tokens * period_ms + 0.5) - (now - time_ms) * refill)
  end
  if missing + wanted > full then
    return denied(math.floor((full - missing) / period_ms), math.ceil((missing + wanted - full) / refill))
  end
  missing = missing + wanted
  if cost > 0 then
    local new_state = ('%.17g %.0f'):format(missing / period_ms, now)
    redis.call('SET', keys[1], new_state, 'PX', math.ceil(missing / refill))
  end
  return allowed(math.floor((full - missing) / period_ms))
end)

-- Sliding window: allows at most `limit` in any window, wherever it starts. The key is a list of pairs, oldest first: a time,
-- and the total allowed up to that time. The first pair has left the window, and only what came after it counts.
--
-- The first EXACT_PAIRS requests get a pair each. After that, the requests in each hundredth of the window share a pair, and
-- leave the window together with the last of them. A limiter for a million requests therefore takes at most 4 KB.
local EXACT_PAIRS, WINDOW_SLICES = 128, 100

local function read_pair(key, index)
  local found = redis.call('LRANGE', key, index, index + 1)
  return tonumber(found[1]), tonumber(found[2])
end

-- Removes the pairs that have left the window. Returns the total up to the start of the window.
local function drop_expired(key, until_ms)
  local oldest = redis.call('LRANGE', key, 0, 3)
  while oldest[3] and tonumber(oldest[3]) <= until_ms do
    redis.call('LPOP', key, 2)
    oldest = redis.call('LRANGE', key, 0, 3)
  end
  return tonumber(oldest[2])
end

local function record_request(key, now, last_ms, total, window_ms)
  local slice_ms = window_ms / WINDOW_SLICES
  local shares_pair = last_ms == now
    or math.floor(last_ms / slice_ms) == math.floor(now / slice_ms) and redis.call('LLEN', key) > 2 * EXACT_PAIRS
  if shares_pair then
    redis.call('LSET', key, -2, now)
    redis.call('LSET', key, -1, total)
  else
    redis.call('RPUSH', key, now, total)
  end
  redis.call('PEXPIRE', key, window_ms)
end

define('kw_limit_window', 'key', 'limit:1 window_ms:1 [cost:0]', function(keys, limit, window_ms, cost)
  cost = cost or 1
  if cost > limit then
    return cost_too_high(cost, limit)
  end
  local key, now = keys[1], now_ms()
  local last_ms, total = read_pair(key, -2)
  if not last_ms then
    if cost == 0 then
      return allowed(limit)
    end
    last_ms, total = 0, 0
    redis.call('RPUSH', key, last_ms, total)
  end
  now = math.max(now, last_ms) -- the clock of a new primary may be behind
  local used = total - drop_expired(key, now - window_ms)
  if used + cost <= limit then
    if cost > 0 then
      record_request(key, now, last_ms, total + cost, window_ms)
    end
    return allowed(limit - used - cost)
  end
  local index, time_ms, running_total = 2, read_pair(key, 2)
  while running_total < total + cost - limit do
    index = index + 2
    time_ms, running_total = read_pair(key, index)
  end
  return denied(limit - used, time_ms + window_ms - now)
end)
