--keyway
-- Returns the number of all keys on this node, followed by the number in each of databases 1 to 15.
--#include databases

local sizes = { redis.call('DBSIZE') }
for database = 1, LAST_DATABASE do
  sizes[database + 1] = size_of(database)
end
return sizes
