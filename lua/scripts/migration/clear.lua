-- On the source: returns the number of keys left in the window, and deletes the backup key if there are none.
-- ARGV: deadline, the backup key's name, then the slots.
--#include prologue

local has_backup = redis.pcall('EXISTS', ARGV[2]) == 1
local remaining = has_backup and -1 or 0
for i = 3, #ARGV do
  remaining = remaining + redis.call('CLUSTER', 'COUNTKEYSINSLOT', ARGV[i])
end
if has_backup and remaining == 0 then
  redis.call('DEL', ARGV[2])
end
return remaining
