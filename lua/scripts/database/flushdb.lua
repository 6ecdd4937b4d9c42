--keyway
-- FLUSHDB. Deletes one page of this node's keys, and returns the next cursor. ARGV[3] is the cursor, and ARGV[4]
-- is the ID of the flush's hold, or empty. Inside MULTI, a database in one slot is deleted at once: ARGV is then the
-- command, and the reply is OK.
--#include enter_slot
--#include selected
--#include ../events

local function for_batches(names, size, action)
  for first = 1, #names, size do
    local failure = action(unpack(names, first, math.min(first + size - 1, #names)))
    if type(failure) == 'table' then
      return failure
    end
  end
end

if slot_prefix then
  local names = database_keys.list(ALL)
  local function call_for_all(command)
    return for_batches(names, 1000, function(...)
      return redis.call(command, ...)
    end)
  end
  -- A cross-slot transaction can be suspended at its first write or its first use of a key. That must not happen while
  -- notifications are muted, so do both now. The PEXPIREAT changes nothing.
  if #names > 0 then
    call_for_all('EXISTS')
    redis.call('PEXPIREAT', names[1], 0, 'GT')
  end
  return with_marker('mute', function()
    return call_for_all('UNLINK')
  end) or redis.status_reply('OK')
end

-- Controls the log of the keys that are created during the scan (module/txn/node/flush_hold.h), and returns a list of names.
-- The call fails if the node supports no holds, or if the hold has lapsed. The proxy's next survey notices a lapse.
local function new_keys(action)
  local names = ARGV[4] ~= '' and redis.pcall('KW.NEWKEYS', ARGV[4], action)
  return names and not names.err and names or {}
end

local may_have_copies = not database_keys.ask_module() or database_keys.count_hidden() > 0

-- A node that imports a slot may have the hidden copy of another database's key (../migration/send_part.lua).
if database_keys.are_alone() and not (may_have_copies and tostring(redis.pcall('CLUSTER', 'NODES')):find('-<-', 1, true)) then
  redis.call('FLUSHDB', 'ASYNC')
  new_keys('STOP')
  return '0'
end

-- The proxy repeats a page that returns LOCKED, and reserves the node for it.
local function is_locked(reply)
  return type(reply) == 'table' and reply.err:find('^LOCKED ')
end

-- The keys of a batch in flight are no longer listed here, but a repair could still restore them on its target.
local selected = tonumber(ARGV[2])
local prefix = selected > 0 and not database_keys.is_distributed(selected) and database_keys.prefixes[selected]
local probe = prefix and redis.pcall('MEMORY', 'USAGE', prefix)
if is_locked(probe) then
  return probe
elseif not prefix and redis.call('INFO', 'keyway'):find('keyway_moves_keys:1') then
  return redis.pcall('KW.LOCKED')
end

-- Deletes keys of one slot. Returns an error, or nil.
local function unlink(...)
  if string.find((...), '^keyway:{....}cop') then
    return nil
  end
  local reply = redis.pcall('UNLINK', ...)
  if type(reply) ~= 'table' then
    return nil
  elseif select('#', ...) > 1 then
    return for_batches({ ... }, 1, unlink)
  elseif not reply.err:find('non local key') then
    return reply
  end
  -- During a migration, Redis 7.4 and 8.0 look for a key in the slot of the previous command. A PING resets that slot.
  redis.call('PING')
  reply = redis.pcall('UNLINK', ...)
  if type(reply) ~= 'table' then
    return nil
  end
  -- A key that is missing from a migrating slot has expired. Any other is left from a move that has not ended.
  if not redis.call('CLUSTER', 'NODES'):find('[' .. redis.call('CLUSTER', 'KEYSLOT', ...) .. '->-', 1, true) then
    local rejection = redis.pcall('KW.LOCKED')
    return is_locked(rejection) and rejection or reply
  end
end

local names, cursor = (prefix and slot_keys(prefix) or database_keys).page(ARGV[3])
for _, name in ipairs(new_keys(ARGV[3] == '0' and 'START' or 'LIST')) do
  names[#names + 1] = database_keys.is_selected(name) and name or nil
end
local failure = with_marker('mute', function()
  return for_batches(names, prefix and 1000 or 1, unlink)
end)
if not failure and cursor == '0' then
  new_keys('STOP')
end
return failure or cursor
