-- On the source: creates the backup. Returns the content of an earlier one if the target may lack some of its keys.
-- ARGV: deadline, the backup's name, the target's run ID.
--#include prologue

local backup, clean_state = ARGV[2], ARGV[3] .. ' -1'
local state = redis.pcall('HGET', backup, '')
if type(state) == 'table' and state.err:find('LOCKED') then
  return state
end
-- Write even if nothing changes, because the WAIT that follows needs a write.
if type(state) ~= 'table' then
  redis.pcall('HDEL', backup, backup)
  redis.pcall('HSET', backup, '', state or clean_state)
end
if type(state) ~= 'string' or state == clean_state then
  return {}
end
return redis.call('HGETALL', backup)
