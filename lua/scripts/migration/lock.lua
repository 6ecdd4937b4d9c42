-- On the source: chooses the keys of the next batch, locks them, and lists them in the backup key.
--
-- Returns the slot to continue with, the bytes chosen, the size of a key that exceeds `allowed_bytes` or 0, the size of
-- the largest key, the slots of the batch, and for each of those the number of its keys followed by their names. The
-- last value is 1 if the slot to continue with has a key to copy in parts.
--#include prologue
--#include key_size

local backup = ARGV[2]
local max_keys, max_bytes, allowed_bytes = tonumber(ARGV[3]), tonumber(ARGV[4]), tonumber(ARGV[5])
local large_bytes = tonumber(ARGV[6])
local max_slots = tonumber(ARGV[7]) -- empty slots do not count
local FIRST_SLOT = 8 -- each slot is followed by its hash tag, and by 1 if all of its keys are known to be small

local key_count, bytes, too_large, largest, slots, batch = 0, 0, 0, 0, {}, {}
local size_of, needs_parts = key_measurer(large_bytes, math.huge), false

local function select_keys(candidates, lock_hash, are_small, limit)
  local keys = {}
  for _, key in ipairs(candidates) do
    if #keys >= limit or bytes >= max_bytes then
      break
    end
    if key ~= backup and key ~= lock_hash then
      local size = not are_small and size_of(key) or 0
      if size > large_bytes and is_divisible(key) then
        needs_parts = true
        break
      elseif size > allowed_bytes then
        too_large = size
        break
      end
      bytes, largest = bytes + size, math.max(largest, size)
      keys[#keys + 1] = key
    end
  end
  return keys
end

local function lock_keys(lock_hash, keys)
  local fields = {}
  for i = 1, #keys do
    fields[2 * i - 1], fields[2 * i] = keys[i], '?'
  end
  redis.call('KW.CREATE', lock_hash)
  redis.call('HSET', lock_hash, unpack(fields))
  redis.call('HSET', backup, unpack(fields))
end

local function add_slot(slot, lock_hash, are_small, limit)
  local candidates = redis.call('CLUSTER', 'GETKEYSINSLOT', slot, limit + 2)
  local keys = select_keys(candidates, lock_hash, are_small, limit)
  -- A lock hash can be left if the backup key was evicted. It is deleted when this batch is unlocked.
  if #keys == 0 and candidates[1] ~= lock_hash and candidates[2] ~= lock_hash then
    return
  end
  if #slots == 0 then
    redis.call('KW.CREATE', backup) -- a flush or an eviction may have removed it
    redis.pcall('HDEL', backup, 'keyway:{}')
    redis.pcall('HSET', backup, backup, 'locked')
  end
  if #keys > 0 then
    lock_keys(lock_hash, keys)
  end
  slots[#slots + 1] = tonumber(slot)
  batch[#batch + 1] = tostring(#keys)
  for i = 1, #keys do
    batch[#batch + 1] = keys[i]
  end
  key_count = key_count + #keys
end

local index = FIRST_SLOT
while ARGV[index] do
  local slot, are_small = ARGV[index], ARGV[index + 2] == '1'
  local count = redis.call('CLUSTER', 'COUNTKEYSINSLOT', slot)
  -- Splitting a slot costs another batch, so small keys may exceed the limit to avoid that.
  local fits = key_count + count <= (are_small and 2 * max_keys or max_keys)
  if key_count > 0 and not fits then
    break
  end
  -- A flush can run only between batches, and reserves the node or the slot so that it gets its turn.
  if count > 0 and redis.call('KW.ENTER', 2, 0, slot).ok == 'RESERVED' then
    break
  elseif count > 0 then
    add_slot(slot, 'keyway:{' .. ARGV[index + 1] .. '}batch', are_small, fits and count or max_keys)
  end
  if needs_parts or too_large > 0 or bytes >= max_bytes or not fits then
    break
  end
  index = index + 3
  if key_count >= max_keys or #slots >= max_slots then
    break
  end
end
return { tonumber(ARGV[index] or ARGV[index - 3] + 1), bytes, too_large, largest, slots, batch, needs_parts and 1 or 0 }
