-- On the source: measures slots until their keys exceed a total. Always measures the first one.
-- ARGV: deadline, that total, how many keys to inspect per slot, then the slots.
-- Returns five values per slot: its number, its key count, the size and name of its largest key, and the name of a key of
-- a numbered database or "".
--#include prologue

local max_total, max_inspected = tonumber(ARGV[2]), tonumber(ARGV[3])
local reply, total = {}, 0
for i = 4, #ARGV do
  local count = redis.call('CLUSTER', 'COUNTKEYSINSLOT', ARGV[i])
  if #reply > 0 and total + count > max_total then
    break
  end
  local largest_size, largest_key, database_key = 0, '', ''
  for _, key in ipairs(count > 0 and redis.call('CLUSTER', 'GETKEYSINSLOT', ARGV[i], max_inspected) or {}) do
    local size = redis.call('MEMORY', 'USAGE', key) or 0
    if size > largest_size then
      largest_size, largest_key = size, key
    end
    if key:find('{db', 1, true) == 1 then
      database_key = key
    end
  end
  total = total + count
  for _, value in ipairs({ tonumber(ARGV[i]), count, largest_size, largest_key, database_key }) do
    reply[#reply + 1] = value
  end
end
return reply
