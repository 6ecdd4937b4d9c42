-- On the source: measures slots until their keys exceed a total, or one has a key to copy in parts. Always measures the
-- first one. ARGV: deadline, that total, how many keys to inspect per slot, the size of a large key, then the slots.
--
-- Returns four values per slot: its number, its key count, the size of the largest key that moves whole, and the bytes to
-- copy in parts.
--#include prologue
--#include key_size

local max_total, max_inspected, large_bytes = tonumber(ARGV[2]), ARGV[3], tonumber(ARGV[4])
local size_of, reply, total = key_measurer(large_bytes, 16 * large_bytes), {}, 0
for i = 5, #ARGV do
  local count = redis.call('CLUSTER', 'COUNTKEYSINSLOT', ARGV[i])
  if #reply > 0 and (total + count > max_total or reply[#reply] > 0) then
    break
  end
  local largest_size, divisible = 0, 0
  local keys = count > 0 and redis.call('CLUSTER', 'GETKEYSINSLOT', ARGV[i], max_inspected) or {}
  for n = 1, #keys do
    local key = keys[n]
    local size = size_of(key)
    if size > large_bytes and is_divisible(key) then
      divisible = divisible + size
    elseif size > largest_size then
      largest_size = size
    end
  end
  total = total + count
  for _, value in ipairs({ tonumber(ARGV[i]), count, largest_size, divisible }) do
    reply[#reply + 1] = value
  end
end
return reply
