--keyway
-- KEYS in a database in one slot. ARGV is the command. Without the module, the proxy applies the pattern, and EXISTS
-- leaves out the keys that have expired.
--#include selector
--#include slot_keys

local found, listed = {}, redis.pcall('KEYS', slot_prefix .. ARGV[2], selector)
for _, name in ipairs(listed.err and slot_keys(slot_prefix).list(ALL) or listed) do
  if not listed.err or redis.call('EXISTS', name) == 1 then
    found[#found + 1] = string.sub(name, #slot_prefix + 1)
  end
end
return found
