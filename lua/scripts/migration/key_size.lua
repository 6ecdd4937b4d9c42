-- Returns a function that measures a key in bytes. Its results are exact up to about `limit`.
--
-- By default, MEMORY USAGE extrapolates from five elements, and can be wrong a hundredfold. Measuring all elements blocks
-- the node, so it ends after `budget` bytes of keys that are not small.
local function key_measurer(limit, budget)
  local ELEMENT_BYTES, SMALL_BYTES = 16, 1024
  local samples = string.format('%.0f', limit / ELEMENT_BYTES)
  return function(key)
    local size = tonumber(redis.pcall('MEMORY', 'USAGE', key, 'SAMPLES', budget > 0 and samples or '5')) or 0
    budget = budget - (size > SMALL_BYTES and math.min(size, limit) or 0)
    return size
  end
end

-- Returns the key's type if it can be copied in parts. Only DUMP has the state of a stream's idempotent producers.
local function divisible_type(key)
  local name = redis.pcall('TYPE', key).ok
  for _, field in ipairs(name == 'stream' and redis.call('XINFO', 'STREAM', key) or {}) do
    if field == 'idmp-duration' then
      return nil
    end
  end
  return name and string.find(' string list set zset hash stream ', ' ' .. name .. ' ', 1, true) and name
end
