--keyway
-- FLUSHDB. Inside MULTI, ARGV is the command, and the entire database is deleted. Without arguments, the script deletes
-- one batch, and returns '1' if keys may remain.
--#include slot
--#include ../events

local limit = ARGV[1] and ALL or 10000
local names = stored_names(limit)
if #names == 0 and slot_size > limit then
  names = stored_names(ALL)
end
local count = math.min(#names, limit)
local function call_in_batches(command)
  for first = 1, count, 1000 do
    redis.call(command, unpack(names, first, math.min(first + 999, count)))
  end
end
-- A cross-slot transaction can be suspended at its first write or its first use of a key. That must not happen while
-- notifications are muted, so do both now. The PEXPIREAT changes nothing.
if ARGV[1] and count > 0 then
  call_in_batches('EXISTS')
  redis.call('PEXPIREAT', names[1], 0, 'GT')
end
local failure = with_marker('mute', function()
  call_in_batches('UNLINK')
end)
if failure then
  return failure
elseif ARGV[1] then
  return redis.status_reply('OK')
end
return count > 0 and slot_size > limit and '1' or '0'
