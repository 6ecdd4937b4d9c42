-- A call for a database in one slot has the database's prefix as its only key.
local slot_prefix = KEYS[1]

-- In a cross-slot transaction, a call without keys runs on the shard of the previous call. This call selects the
-- database's shard, and does not count as a keyspace miss.
if slot_prefix then
  redis.call('MEMORY', 'USAGE', slot_prefix)
end
