-- Gives the complete, hidden copy in KEYS[1] its real name, KEYS[2]. ARGV[1] is the key's expiry time in Unix milliseconds,
-- or 0. ARGV[2] is 1 if an existing key may be replaced. ARGV[3] is the replication ID that the node must still have, or
-- empty. Returns an outcome of cli/backup/live_restore.c.
local copy, key, expires_ms, may_replace = KEYS[1], KEYS[2], ARGV[1], ARGV[2] == '1'
local replication_id = ARGV[3]

-- A failover may have lost some parts of the copy.
if replication_id ~= '' and not redis.call('INFO', 'replication'):find('master_replid:' .. replication_id, 1, true) then
  redis.call('UNLINK', copy)
end

if redis.call('EXISTS', copy) == 0 then
  return 'pending'
end

local exists = redis.call('EXISTS', key) == 1
if exists and not may_replace then
  redis.call('UNLINK', copy)
  return 'existing'
end

if expires_ms == '0' then
  redis.call('PERSIST', copy)
else
  redis.call('PEXPIREAT', copy, expires_ms)
end
if redis.call('EXISTS', copy) == 0 then
  return 'expired'
end

-- RENAME would free the old value on the main thread, which blocks the node if that value is large.
redis.call('UNLINK', key)
redis.call('RENAME', copy, key)
return exists and 'replaced' or 'created'
