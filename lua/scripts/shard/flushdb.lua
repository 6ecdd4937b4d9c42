--keyway
-- One step of FLUSHDB in database 0 or in a distributed database. Takes a SCAN cursor, at first "0", and returns the next one.
--#include databases
--#include ../events

local cursor = ARGV[LAST_DATABASE + 2]
if selected_prefix == '' and type(redis.pcall('CLUSTER', 'KEYSLOT', '')) == 'number' and can_count_exactly() and size_of_numbered() == 0 then
  redis.call('FLUSHDB', 'ASYNC')
  return '0'
end

-- A step that encounters a lock fails, and the proxy repeats it. It first reserves the slot for 20 ms, with the priority
-- that the module gives to FLUSHALL, so that a slot that always has some lock cannot starve it.
local function unlink(key)
  local reply = redis.pcall('UNLINK', key)
  if type(reply) ~= 'table' then
    return nil
  end
  if string.sub(reply.err, 1, 7) == 'LOCKED ' then
    redis.call('KW.ENTER', 1, 20, redis.call('CLUSTER', 'KEYSLOT', key))
  end
  return reply
end

return with_marker('mute', function()
  for _ = 1, 5 do
    local page = redis.call('SCAN', cursor, 'COUNT', 1000)
    cursor = page[1]
    for _, key in ipairs(page[2]) do
      local failure = is_selected(key) and unlink(key)
      if failure then
        return failure
      end
    end
    if cursor == '0' then
      break
    end
  end
  return cursor
end)
