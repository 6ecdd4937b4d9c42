-- On the source: measures slots until their keys exceed a total. Always measures the first one.
-- ARGV: deadline, that total, how many keys to inspect per slot, then the slots.
-- Returns five values per slot: its number, its key count, the size and name of its largest key, and the name of a key of
-- a numbered database or "".
--#include prologue

local max_total, max_inspected = tonumber(ARGV[2]), tonumber(ARGV[3])
local call, reply, total = redis.call, {}, 0
for i = 4, #ARGV do
  local count = redis.call('CLUSTER', 'COUNTKEYSINSLOT', ARGV[i])
  if #reply > 0 and total + count > max_total then
    break
  end
  local largest_size, largest_key, database_key = 0, '', ''
  local keys = count > 0 and redis.call('CLUSTER', 'GETKEYSINSLOT', ARGV[i], max_inspected) or {}
  for n = 1, #keys do
    local key = keys[n]
    local size = call('MEMORY', 'USAGE', key) or 0
    if size > largest_size then
      largest_size, largest_key = size, key
    end
  end
  -- One search is cheaper than one per key, and usually finds nothing.
  for n = 1, table.concat(keys):find('{db', 1, true) and #keys or 0 do
    if keys[n]:find('{db', 1, true) == 1 then
      database_key = keys[n]
    end
  end
  total = total + count
  for _, value in ipairs({ tonumber(ARGV[i]), count, largest_size, largest_key, database_key }) do
    reply[#reply + 1] = value
  end
end
return reply
