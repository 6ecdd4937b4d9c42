--keyway
-- Returns the number of all visible keys on this node, followed by the number in each of databases 1 to 15.
--#include node_keys

local node = node_keys()
node.ask_module()
local reply = { math.max(redis.call('DBSIZE') - node.count_hidden(), 0) }
for database = 1, #node.prefixes do
  reply[database + 1] = node.size_of(database)
end
return reply
