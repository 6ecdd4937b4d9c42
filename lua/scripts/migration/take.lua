-- On the target: takes ownership of the slots. ARGV: deadline, the target's ID, then the slots.
-- Returns the microseconds that this took, or 0 on a server whose clock stands still in a script.
--
-- A node that takes a slot that it is importing notifies all other nodes at once, which keeps them busy. One broadcast is
-- enough, so the import of every slot but the last is canceled first.
--#include ../deadline

local began = redis.call('TIME')
for i = 3, #ARGV do
  if i < #ARGV then
    redis.call('CLUSTER', 'SETSLOT', ARGV[i], 'STABLE')
  end
  redis.call('CLUSTER', 'SETSLOT', ARGV[i], 'NODE', ARGV[2])
end
local ended = redis.call('TIME')
return (ended[1] - began[1]) * 1000000 + ended[2] - began[2]
