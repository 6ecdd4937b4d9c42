-- On the source: returns the slots with keys that fit into the next batch, or the last slot if none has any.
-- ARGV: deadline, the maximum keys, then the slots.
--#include prologue

local chosen, total = {}, 0
for i = 3, #ARGV do
  local count = redis.call('CLUSTER', 'COUNTKEYSINSLOT', ARGV[i])
  total = total + count
  if #chosen > 0 and total > tonumber(ARGV[2]) then
    break
  end
  if count > 0 or (#chosen == 0 and i == #ARGV) then
    chosen[#chosen + 1] = tonumber(ARGV[i])
  end
end
return chosen
