-- RANDOMKEY if database 0 is the only one: returns the number of keys on this node, and one of them or a null.
--#include internal_keys

local key
for _ = 1, 100 do
  key = redis.call('randomkey')
  if not key or not is_internal(key) then
    break
  end
end
return { redis.call('dbsize'), key }
