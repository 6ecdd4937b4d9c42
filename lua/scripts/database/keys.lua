--keyway
-- KEYS in a database in one slot. The proxy applies the pattern. EXISTS leaves out the keys that have expired.
--#include enter_slot
--#include slot_keys

local found = {}
for _, name in ipairs(slot_keys(slot_prefix).list(ALL)) do
  if redis.call('EXISTS', name) == 1 then
    found[#found + 1] = string.sub(name, #slot_prefix + 1)
  end
end
return found
