--keyway
-- KEYS. The proxy applies the pattern. EXISTS leaves out the keys that have expired.
--#include slot

local names = {}
for _, name in ipairs(stored_names(ALL)) do
  if redis.call('EXISTS', name) == 1 then
    names[#names + 1] = string.sub(name, #prefix + 1)
  end
end
return names
