-- Makes a write that changes nothing, for WAIT. Returns INFO replication as it was before that write.
-- ARGV: deadline, the backup key's name, "source" or "target".
--#include prologue

local backup, info = ARGV[2], redis.call('INFO', 'replication')
if ARGV[3] == 'target' then
  redis.call('DEL', backup)
  redis.call('SET', backup, '')
  redis.call('DEL', backup)
elseif redis.pcall('EXISTS', backup) == 1 then
  redis.call('HDEL', backup, 'keyway:{}')
  redis.call('HSET', backup, backup, redis.call('HGET', backup, backup) or '')
end
return info
