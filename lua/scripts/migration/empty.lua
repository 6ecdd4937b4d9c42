-- On the target: returns the slots that have no keys. ARGV: deadline, then the slots.
--#include prologue

local empty = {}
for i = 2, #ARGV do
  if redis.call('CLUSTER', 'COUNTKEYSINSLOT', ARGV[i]) == 0 then
    empty[#empty + 1] = tonumber(ARGV[i])
  end
end
return empty
