-- On the target: takes ownership of the slots. ARGV: deadline, the target's ID, then the slots.
--
-- A node that takes a slot that it is importing notifies all other nodes at once, which keeps them busy. One broadcast is
-- enough, so the import of every slot but the last is canceled first.
--#include ../deadline

for i = 3, #ARGV do
  if i < #ARGV then
    redis.call('CLUSTER', 'SETSLOT', ARGV[i], 'STABLE')
  end
  redis.call('CLUSTER', 'SETSLOT', ARGV[i], 'NODE', ARGV[2])
end
