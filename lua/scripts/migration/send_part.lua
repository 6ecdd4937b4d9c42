-- On the source: sends the next part of a slot's large keys to the target. See docs/internals/migration.md.
--
-- The modes, in the order of their use:
--
--   stage       The slot is not open yet. Also copies the small keys if the slot has `crowded_keys` or more.
--   foreign     Replaces "stage" on Valkey, where the target does not import the slot yet. Copies only large keys.
--   follow      The slot is open, and clients still use the keys.
--   lock        Locks the keys.
--   finish      Sends the remaining changes of the locked keys.
--   commit      Deletes the keys if the acknowledged part has made their copies equal.
--
-- Returns a status, the ID of the part, the costs of its new elements and of its changes in bytes, the bytes that are copied
-- so far, and the microseconds that the part took. The status is:
--
--   more        Call the script again.
--   ready       Continue with the next mode if the target acknowledges exactly this ID.
--   none        No key is left to copy.
--   failed      A key cannot be copied in parts, even while it is locked.
--   committed   The keys are deleted. Their fields in the backup key follow, as names and values.
--#include ../events
--#include prologue
--#include key_size

local backup, target, mode, slot, tag, ack = unpack(ARGV, 2, 7)
local large_bytes, max_inspected, part_bytes = tonumber(ARGV[8]), ARGV[9], ARGV[10]
local reads_ahead = ARGV[11] -- 1 while the target applies the part after `ack`
local crowded_keys = tonumber(ARGV[12])
local KEYS_MAX = 64
local prefix = 'keyway:{' .. tag .. '}'
local lock_hash = prefix .. 'batch'

-- Returns the name of each key, followed by that of its copy.
local function find_large_keys()
  local size_of, names = key_measurer(large_bytes, 16 * large_bytes), {}
  for _, name in ipairs(redis.call('CLUSTER', 'GETKEYSINSLOT', slot, max_inspected)) do
    if #names < 2 * KEYS_MAX and name ~= backup and name ~= lock_hash and size_of(name) > large_bytes and is_divisible(name) then
      names[#names + 1], names[#names + 2] = name, prefix .. 'copy:' .. native.sha1hex(name)
    end
  end
  return names
end

local function lock_keys(names)
  redis.call('KW.CREATE', backup)
  redis.call('KW.CREATE', lock_hash)
  redis.call('HSET', backup, backup, 'locked')
  for i = 1, #names, 2 do
    if redis.pcall('EXISTS', names[i]) == 1 then
      redis.call('HSET', lock_hash, names[i], '?')
      redis.call('HSET', backup, names[i], '?')
    end
  end
end

local function commit()
  local names, reply = redis.call('KW.PARTS', 'KEYS'), { 'committed', '', 0, 0, 0, 0 }
  for i = 1, #names, 2 do
    if redis.pcall('HGET', backup, names[i]) == '?' and redis.pcall('EXISTS', names[i]) == 1 then
      local value = string.format('%.0f ', redis.call('PEXPIRETIME', names[i])) .. names[i + 1]
      redis.call('HSET', backup, names[i], value)
      redis.call('UNLINK', names[i])
      reply[#reply + 1], reply[#reply + 2] = names[i], value
    end
  end
  return reply
end

local reply = redis.call('KW.PARTS', 'SEND', target, slot, mode, ack, part_bytes, reads_ahead)
if reply[1] == 'lost' and (mode == 'follow' or mode == 'foreign' or mode == 'stage') then
  redis.call('KW.PARTS', 'START', target, slot, ARGV[8], unpack(find_large_keys()))
  if mode == 'stage' and redis.call('CLUSTER', 'COUNTKEYSINSLOT', slot) >= crowded_keys then
    redis.call('KW.PARTS', 'SMALL', target, slot)
  end
  reply = redis.call('KW.PARTS', 'SEND', target, slot, mode, '', part_bytes, 0)
end
if reply[1] == 'more' or reply[1] == 'ready' then
  if mode == 'lock' then
    lock_keys(redis.call('KW.PARTS', 'KEYS'))
  end
  return reply
elseif reply[1] == 'unchanged' then
  reply = with_marker('mute', commit)
elseif reply[1] == 'lost' then
  reply[1] = 'none'
end
redis.call('KW.PARTS', 'START', target, slot)
return reply
