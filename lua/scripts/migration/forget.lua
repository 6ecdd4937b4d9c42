-- On the source: empties the backup key, so that no repair can undo what clients do once the batch is unlocked.
-- ARGV: deadline, the backup key's name.
--#include prologue

local backup = ARGV[2]
local fields = redis.pcall('HKEYS', backup)
for i = #fields, 1, -1 do
  if fields[i] == backup then
    table.remove(fields, i)
  end
end
return #fields > 0 and redis.call('HDEL', backup, unpack(fields)) or 0
