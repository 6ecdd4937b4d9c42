-- On the source: creates the backup key. Returns the content of an earlier one if its batch is still locked.
-- ARGV: deadline, the backup key's name.
--#include prologue

local backup = ARGV[2]
redis.pcall('KW.CREATE', backup)
if redis.pcall('HGET', backup, backup) == 'locked' then
  redis.pcall('KW.PARTS', 'ABANDON')
  return redis.call('HGETALL', backup)
end
redis.pcall('HDEL', backup, 'keyway:{}')
redis.pcall('HSET', backup, backup, '')
return {}
