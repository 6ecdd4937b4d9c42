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

-- Returns true if the key can be copied in parts.
local function is_divisible(key)
  return redis.call('KW.PARTS', 'DIVIDES', key) == 1
end
