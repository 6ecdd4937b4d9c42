--keyway
-- INFO with the sections in the remaining arguments, and with the module's field keyway_database_keys even if the node
-- has no module. For the section "keyspace" alone, it adds keyway_database_expires, which has the same format.
--#include node_keys

local node = node_keys()
local text = redis.call('INFO', 'keyway_databases', ARGV[3] or 'default', unpack(ARGV, 4))
local has_counts = node.read_counts(text)
local all_keys, node_expires = string.match(text, '\ndb0:keys=(%d+),expires=(%d+)')
all_keys, node_expires = tonumber(all_keys) or 0, tonumber(node_expires) or 0

-- Without the module, each PTTL counts as a keyspace hit.
local may_sample = #ARGV == 3 and string.lower(ARGV[3]) == 'keyspace' and node_expires > 0 and node_expires < all_keys

-- Returns how many of the database's keys expire, or nil if that is unknown.
local function count_expiring(database, size)
  if has_counts then
    return tonumber(redis.pcall('DBSIZE', 'EXPIRING', 'KW.DB:' .. node.prefixes[database]))
  elseif node.is_distributed(database) then
    return nil
  end
  local sampled, expiring = 0, 0
  for _, name in ipairs(redis.call('CLUSTER', 'GETKEYSINSLOT', redis.call('CLUSTER', 'KEYSLOT', node.prefixes[database]), 1000)) do
    local ttl = node.database_of(name) == database and redis.pcall('PTTL', name)
    if type(ttl) ~= 'number' and ttl then
      break -- the slot is migrating
    elseif ttl then
      sampled, expiring = sampled + 1, expiring + (ttl >= 0 and 1 or 0)
    end
  end
  return sampled > 0 and math.floor(size * expiring / sampled + 0.5) or nil
end

local sizes, expires = '', ''
for database, prefix in ipairs(node.prefixes) do
  local size = node.size_of(database)
  local expiring = may_sample and size > 0 and size < all_keys and count_expiring(database, size)
  sizes = size > 0 and string.format('%s%s%d', sizes, prefix, size) or sizes
  expires = expiring and string.format('%s%s%d', expires, prefix, expiring) or expires
end
return text .. (has_counts and '' or 'keyway_database_keys:' .. sizes .. '\r\n') .. 'keyway_database_expires:' .. expires .. '\r\n'
