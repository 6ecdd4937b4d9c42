--keyway
-- DBSIZE: the number of keys that the selected database has on this node.
--#include selector

local counted = redis.pcall('DBSIZE', selector)
if type(counted) == 'number' then
  return counted
end

--#include selected
if not slot_prefix and database_keys.is_denied() and database_keys.is_estimated() then
  return { err = 'ERR Cannot count the keys, because a node denies CLUSTER COUNTKEYSINSLOT. Allow it in the ACL of that node.' }
end
return database_keys.count()
