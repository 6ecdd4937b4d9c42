--keyway
-- Returns the number of all keys on this node, followed by the number in each of databases 1 to 15.
--#include node_keys

local node = node_keys()
local reply = { redis.call('DBSIZE') }
for database = 1, #node.prefixes do
  reply[database + 1] = node.size_of(database)
end
return reply
