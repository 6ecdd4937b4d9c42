--keyway
-- RANDOMKEY: returns the number of keys that the selected database has on this node, and one of them or a null.
--#include databases
--#include internal_keys

local size = size_of_selected()
if size <= 0 then
  return { 0, false }
end
for _ = 1, 100 do
  local key = redis.call('RANDOMKEY')
  if not key then
    return { 0, false }
  elseif is_selected(key) and not is_internal(key) then
    return { size, key }
  end
end

-- Nearly all keys belong to other databases. Return the first one that a scan finds.
local cursor = '0'
repeat
  local page = redis.call('SCAN', cursor, 'COUNT', 1000)
  cursor = page[1]
  for _, key in ipairs(page[2]) do
    if is_selected(key) and not is_internal(key) then
      return { size, key }
    end
  end
until cursor == '0'
return { 0, false }
