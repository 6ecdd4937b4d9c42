--keyway
-- RANDOMKEY. EXISTS skips the keys that have expired.
--#include slot

local names = stored_names(10000)
if #names == 0 then
  names = stored_names(ALL)
end
while #names > 0 do
  local name = table.remove(names, math.random(#names))
  if redis.call('EXISTS', name) == 1 then
    return string.sub(name, #prefix + 1)
  end
end
return false
