-- The start of each script that lists a numbered database. The last key is the database's prefix.
-- luacheck: ignore 211/slot_size
local prefix = KEYS[#KEYS]
local ALL = 2147483647 -- a limit that includes every key

-- In a cross-slot transaction, a call without keys runs on the shard of the previous call. This call selects the
-- database's shard, and does not count as a keyspace miss.
redis.call('MEMORY', 'USAGE', prefix)

-- A server without cluster mode has no slots.
local slot = tonumber(redis.pcall('CLUSTER', 'KEYSLOT', prefix))
local slot_size = slot and redis.call('CLUSTER', 'COUNTKEYSINSLOT', slot) or redis.call('DBSIZE')

-- Returns the database's stored names among the first `limit` keys of its slot, which database 0 also uses.
local function stored_names(limit)
  if not slot then
    return redis.call('KEYS', prefix .. '*')
  end
  local names = {}
  for _, name in ipairs(redis.call('CLUSTER', 'GETKEYSINSLOT', slot, limit)) do
    if string.sub(name, 1, #prefix) == prefix then
      names[#names + 1] = name
    end
  end
  return names
end
