--keyway
-- DBSIZE: the number of keys that the selected database has on this node.
--#include selected

if slot_prefix then
  local info = database_keys.slot and database_keys.slot_size > MAX_LISTED and redis.pcall('INFO', 'keyway_databases')
  return database_keys.count(type(info) == 'string' and string.match(info, '_in_slot_' .. database_keys.slot .. ':(%d+)'))
end
database_keys.ask_module()
if database_keys.is_denied() and database_keys.is_estimated() then
  return { err = 'ERR Cannot count the keys, because a node denies CLUSTER COUNTKEYSINSLOT. Allow it in the ACL of that node.' }
end
return database_keys.count()
