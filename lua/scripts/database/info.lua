--keyway
-- INFO, followed by three numbers for each numbered database: its keys on this node, how many of them expire, and their
-- average TTL. The remaining arguments are the sections.
--#include node_keys

local node = node_keys()
local text = redis.call('INFO', 'keyway_databases', ARGV[3] or 'default', unpack(ARGV, 4))
if node.skip_unused(text) then
  local hidden = node.count_hidden()
  local first, last = string.find(text, '\r\n# keyway_databases\r\n', 1, true)
  last = string.find(text, 'keyway_used_databases', last, true)
  text = string.sub(text, 1, first - 1) .. string.sub(text, string.find(text, '\n', last, true) + 1)
  if hidden > 0 then
    text = string.gsub(text, '\ndb0:keys=(%d+),expires=(%d+)', function(keys, expires)
      hidden = math.min(hidden, tonumber(keys))
      return string.format('\ndb0:keys=%d,expires=%d', keys - hidden, expires * (1 - hidden / keys))
    end)
  end
end
local all_keys, node_expires, average_ttl = string.match(text, '\ndb0:keys=(%d+),expires=(%d+),avg_ttl=(%d+)')
all_keys, node_expires = tonumber(all_keys) or 0, tonumber(node_expires) or 0

-- Each PTTL counts as a keyspace hit, so only a request for this section alone may sample keys.
local may_sample = #ARGV == 3 and string.lower(ARGV[3]) == 'keyspace'

-- Returns the fraction of the database's keys that expire. The node counts them only for all databases together.
local function expiring_fraction(database, size)
  local sampled, expiring = 0, 0
  if may_sample and size < all_keys and node_expires < all_keys and not node.is_distributed(database) then
    for _, name in ipairs(redis.call('CLUSTER', 'GETKEYSINSLOT', redis.call('CLUSTER', 'KEYSLOT', node.prefixes[database]), 1000)) do
      local ttl = node.database_of(name) == database and redis.pcall('PTTL', name)
      if type(ttl) ~= 'number' and ttl then
        break -- a cross-slot transaction has locked the slot, or the slot is migrating
      elseif ttl then
        sampled, expiring = sampled + 1, expiring + (ttl >= 0 and 1 or 0)
      end
    end
  end
  return sampled > 0 and expiring / sampled or node_expires / all_keys
end

local reply = { text }
for database = 1, #node.prefixes do
  local size = node.size_of(database)
  local expires = size > 0 and node_expires > 0 and math.floor(size * expiring_fraction(database, size) + 0.5) or 0
  reply[#reply + 1] = size
  reply[#reply + 1] = expires
  reply[#reply + 1] = expires > 0 and tonumber(average_ttl) or 0
end
return reply
