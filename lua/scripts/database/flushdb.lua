--keyway
-- FLUSHDB. Deletes one page and returns the next cursor. Outside a slot, ARGV[3] is the cursor. Inside MULTI, a database
-- in one slot is deleted at once: ARGV is then the command, and the reply is OK.
--#include selected
--#include ../events

local is_queued = slot_prefix and ARGV[1]
local names, reply
if is_queued then
  names, reply = database_keys.list(ALL), redis.status_reply('OK')
elseif not slot_prefix and database_keys.are_alone() then
  redis.call('FLUSHDB', 'ASYNC')
  return '0'
else
  names, reply = database_keys.page(ARGV[3])
end

-- Returns an error, or nil. The keys of one call must be in the same slot.
-- A step that encounters a lock fails, and the proxy repeats it.
local function call_for_all(call, command)
  local batch = slot_prefix and 1000 or 1
  for first = 1, #names, batch do
    local result = call(command, unpack(names, first, math.min(first + batch - 1, #names)))
    if type(result) == 'table' then
      return result
    end
  end
end

-- A cross-slot transaction can be suspended at its first write or its first use of a key. That must not happen while
-- notifications are muted, so do both now. The PEXPIREAT changes nothing.
if is_queued and #names > 0 then
  call_for_all(redis.call, 'EXISTS')
  redis.call('PEXPIREAT', names[1], 0, 'GT')
end
return with_marker('mute', function()
  return call_for_all(slot_prefix and redis.call or redis.pcall, 'UNLINK')
end) or reply
