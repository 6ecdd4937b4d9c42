-- The stock of one product, and its reservations. `stock` is a hash with the quantities "free" and "held", and a field ":ID"
-- for each reservation. `holds` is a sorted set of the reservation IDs, scored by their expiry time.
--
-- There is no timer. The calls that need free stock release the expired reservations. A confirmed reservation is kept for a
-- minute with quantity 0, so that a call whose reply was lost can be repeated.

local CONFIRMED_TTL_MS = 60000
local BATCH_SIZE = 100

local function quantity(stock, field)
  return tonumber(redis.call('HGET', stock, field) or 0)
end

local function release(stock, holds, id)
  local held = quantity(stock, ':' .. id)
  redis.call('HDEL', stock, ':' .. id)
  redis.call('ZREM', holds, id)
  if held > 0 then
    redis.call('HINCRBY', stock, 'free', held)
    redis.call('HINCRBY', stock, 'held', -held)
  end
end

-- Releases one batch of expired reservations, and more until `wanted` is free. Returns the free quantity.
local function release_expired(stock, holds, wanted, now)
  local expired, free
  repeat
    expired = redis.call('ZRANGEBYSCORE', holds, '-inf', now, 'LIMIT', 0, BATCH_SIZE)
    for _, id in ipairs(expired) do
      release(stock, holds, id)
    end
    free = quantity(stock, 'free')
  until free >= wanted or #expired < BATCH_SIZE
  return free
end

define('kw_stock_add', 'stock holds', 'quantity:any', function(keys, added)
  local free = release_expired(keys[1], keys[2], -added, now_ms())
  if free + added < 0 then
    return error_reply(('Cannot remove %.0f from the stock: only %.0f available.'):format(-added, free))
  end
  if free + added > MAX_INTEGER then
    return error_reply(('The stock would exceed the maximum of %.0f.'):format(MAX_INTEGER))
  end
  return redis.call('HINCRBY', keys[1], 'free', added)
end)

define('kw_stock_count', 'stock holds', '', function(keys)
  return { release_expired(keys[1], keys[2], math.huge, now_ms()), quantity(keys[1], 'held') }
end)

define('kw_stock_reserve', 'stock holds', 'id quantity:1 ttl_ms:1', function(keys, id, wanted, ttl_ms)
  local stock, holds = unpack(keys)
  local now = now_ms()
  if redis.call('HEXISTS', stock, ':' .. id) == 1 then
    return { 1, quantity(stock, 'free') }
  end
  local free = release_expired(stock, holds, wanted, now)
  if free < wanted then
    return { 0, free }
  end
  redis.call('HINCRBY', stock, 'held', wanted)
  redis.call('HSET', stock, ':' .. id, wanted)
  redis.call('ZADD', holds, now + ttl_ms, id)
  return { 1, redis.call('HINCRBY', stock, 'free', -wanted) }
end)

define('kw_stock_confirm', 'stock holds', 'id', function(keys, id)
  local stock, holds = unpack(keys)
  local held = redis.call('HGET', stock, ':' .. id)
  if not held then
    return 0
  end
  if held ~= '0' then
    redis.call('HINCRBY', stock, 'held', -held)
    redis.call('HSET', stock, ':' .. id, 0)
    redis.call('ZADD', holds, now_ms() + CONFIRMED_TTL_MS, id)
  end
  return 1
end, 'allow-oom')

define('kw_stock_release', 'stock holds', 'id', function(keys, id)
  if quantity(keys[1], ':' .. id) == 0 then
    return 0
  end
  release(keys[1], keys[2], id)
  return 1
end, 'allow-oom')
