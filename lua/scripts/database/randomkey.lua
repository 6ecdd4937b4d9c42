--keyway
-- RANDOMKEY. For a database in one slot, returns the client's reply.
--
-- Otherwise, returns the number of keys that the database has on this node, and one of them or a null. The number is -1
-- if an estimate has found none. The proxy may then search with a cursor in ARGV[3], and gets a key or the next cursor.
--#include selector

local picked = redis.pcall('RANDOMKEY', selector)
if type(picked) ~= 'table' and slot_prefix then
  return picked and string.sub(picked, #slot_prefix + 1)
elseif type(picked) ~= 'table' and not ARGV[3] then
  return { picked and math.max(redis.call('DBSIZE', selector), 1) or 0, picked }
end

--#include selected
if slot_prefix then
  local name = database_keys.random()
  return name and string.sub(name, #slot_prefix + 1)
elseif ARGV[3] then
  database_keys.ask_module()
  local name, cursor = database_keys.find(ARGV[3])
  return name and { 1, name } or cursor
end
local size = database_keys.count()
if size == 0 then
  return { database_keys.is_estimated() and -1 or 0, false }
end
return { size, database_keys.random() }
