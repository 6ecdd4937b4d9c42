-- On the source: measures slots until their keys exceed a total, or one has a key to copy in parts. Always measures the
-- first one. ARGV: deadline, that total, how many keys to inspect per slot, the size of a large key, 1 if such a key can
-- be copied in parts, then the slots.
--
-- Returns five values per slot: its number, its key count, the size of the largest key that moves whole, the name
-- of a key of a numbered database or "", and the bytes to copy in parts.
--#include prologue
--#include key_size

local max_total, max_inspected, large_bytes, has_parts = tonumber(ARGV[2]), ARGV[3], tonumber(ARGV[4]), ARGV[5] == '1'
local size_of, reply, total = key_measurer(large_bytes, 16 * large_bytes), {}, 0
for i = 6, #ARGV do
  local count = redis.call('CLUSTER', 'COUNTKEYSINSLOT', ARGV[i])
  if #reply > 0 and (total + count > max_total or reply[#reply] > 0) then
    break
  end
  local largest_size, database_key, divisible = 0, '', 0
  local keys = count > 0 and redis.call('CLUSTER', 'GETKEYSINSLOT', ARGV[i], max_inspected) or {}
  for n = 1, #keys do
    local key = keys[n]
    local size = size_of(key)
    if has_parts and size > large_bytes and is_divisible(key) then
      divisible = divisible + size
    elseif size > largest_size then
      largest_size = size
    end
  end
  -- One search is cheaper than one per key, and usually finds nothing.
  for n = 1, table.concat(keys):find('{db', 1, true) and #keys or 0 do
    if keys[n]:find('{db', 1, true) == 1 then
      database_key = keys[n]
    end
  end
  total = total + count
  for _, value in ipairs({ tonumber(ARGV[i]), count, largest_size, database_key, divisible }) do
    reply[#reply + 1] = value
  end
end
return reply
