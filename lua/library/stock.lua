-- Stock of one product, and reservations of it. `stock` is a hash: "free" and "held" are quantities, and each reservation has a
-- field of its own, ":" and its id. `holds` is a sorted set of their ids by the time at which they end.
--
-- No timer returns what is over: whoever needs it does. A reservation that was confirmed is remembered for a minute with the
-- quantity 0, so that a call whose answer was lost can be sent again.

local REMEMBER_MS = 60000
local BATCH = 100

local function quantity(stock, field)
  return tonumber(redis.call('HGET', stock, field) or 0)
end

local function give_back(stock, holds, id)
  local held = quantity(stock, ':' .. id)
  redis.call('HDEL', stock, ':' .. id)
  redis.call('ZREM', holds, id)
  if held > 0 then
    redis.call('HINCRBY', stock, 'free', held)
    redis.call('HINCRBY', stock, 'held', -held)
  end
end

-- Takes back some of the reservations that are over, and goes on until so much is free; answers what is free.
local function free_up(stock, holds, wanted, now)
  local over, free
  repeat
    over = redis.call('ZRANGEBYSCORE', holds, '-inf', now, 'LIMIT', 0, BATCH)
    for _, id in ipairs(over) do give_back(stock, holds, id) end
    free = quantity(stock, 'free')
  until free >= wanted or #over < BATCH
  return free
end

define('kw_stock_add', 'stock holds', 'quantity:any', function(keys, added)
  local free = free_up(keys[1], keys[2], -added, now_ms())
  if free + added < 0 then return refuse(('Cannot remove %.0f from the stock: only %.0f available.'):format(-added, free)) end
  if free + added > MOST then return refuse(('The stock would exceed the maximum of %.0f.'):format(MOST)) end
  return redis.call('HINCRBY', keys[1], 'free', added)
end)

define('kw_stock_count', 'stock holds', '', function(keys)
  return { free_up(keys[1], keys[2], math.huge, now_ms()), quantity(keys[1], 'held') }
end)

define('kw_stock_reserve', 'stock holds', 'id quantity:1 ttl_ms:1', function(keys, id, wanted, ttl_ms)
  local stock, holds = unpack(keys)
  local now = now_ms()
  if redis.call('HEXISTS', stock, ':' .. id) == 1 then return { 1, quantity(stock, 'free') } end
  local free = free_up(stock, holds, wanted, now)
  if free < wanted then return { 0, free } end
  redis.call('HINCRBY', stock, 'held', wanted)
  redis.call('HSET', stock, ':' .. id, wanted)
  redis.call('ZADD', holds, now + ttl_ms, id)
  return { 1, redis.call('HINCRBY', stock, 'free', -wanted) }
end)

define('kw_stock_confirm', 'stock holds', 'id', function(keys, id)
  local stock, holds = unpack(keys)
  local held = redis.call('HGET', stock, ':' .. id)
  if not held then return 0 end
  if held ~= '0' then
    redis.call('HINCRBY', stock, 'held', -held)
    redis.call('HSET', stock, ':' .. id, 0)
    redis.call('ZADD', holds, now_ms() + REMEMBER_MS, id)
  end
  return 1
end, 'allow-oom')

define('kw_stock_release', 'stock holds', 'id', function(keys, id)
  if quantity(keys[1], ':' .. id) == 0 then return 0 end
  give_back(keys[1], keys[2], id)
  return 1
end, 'allow-oom')
