--keyway
-- INFO, followed by three numbers for each numbered database: its keys on this node, how many of them expire, and their
-- average TTL. The remaining arguments are the sections.
--#include databases

local text = redis.call('INFO', unpack(ARGV, LAST_DATABASE + 2))
local node_keys, node_expires, average_ttl = string.match(text, '\ndb0:keys=(%d+),expires=(%d+),avg_ttl=(%d+)')
node_keys, node_expires = tonumber(node_keys) or 0, tonumber(node_expires) or 0

-- Each PTTL counts as a keyspace hit, so only a request for this section alone may sample keys.
local may_sample = #ARGV == LAST_DATABASE + 2 and string.lower(ARGV[LAST_DATABASE + 2]) == 'keyspace'

-- Returns the fraction of the database's keys that expire. The node counts them only for all databases together.
local function expiring_fraction(database, keys)
  local sampled, expiring = 0, 0
  if may_sample and keys < node_keys and node_expires < node_keys and not is_distributed(database) then
    for _, name in ipairs(redis.call('CLUSTER', 'GETKEYSINSLOT', redis.call('CLUSTER', 'KEYSLOT', ARGV[database]), 1000)) do
      local ttl = database_of(name) == database and redis.pcall('PTTL', name)
      if type(ttl) ~= 'number' and ttl then
        break -- a cross-slot transaction has locked the slot, or the slot is migrating
      elseif ttl then
        sampled, expiring = sampled + 1, expiring + (ttl >= 0 and 1 or 0)
      end
    end
  end
  return sampled > 0 and expiring / sampled or node_expires / node_keys
end

local reply = { text }
for database = 1, LAST_DATABASE do
  local keys = size_of(database)
  local expires = keys > 0 and node_expires > 0 and math.floor(keys * expiring_fraction(database, keys) + 0.5) or 0
  reply[#reply + 1] = keys
  reply[#reply + 1] = expires
  reply[#reply + 1] = expires > 0 and tonumber(average_ttl) or 0
end
return reply
