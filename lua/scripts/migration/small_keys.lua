-- Runs a step of a batch whose keys were copied before the slot opened (module/mover/small_keys.h).
-- ARGV: deadline, then the arguments of KW.PARTS. LOCK returns 0 if it must be repeated.
--#include ../events
--#include ../deadline

local verb, slot = ARGV[2], ARGV[4]

local function run()
  return redis.pcall('KW.PARTS', unpack(ARGV, 2))
end

-- A flush can run only between batches, and reserves the node or the slot so that it gets its turn.
if verb == 'LOCK' and redis.call('KW.ENTER', 2, 0, slot).ok == 'RESERVED' then
  return 0
elseif verb == 'INSTALL' then
  return with_marker('mute', run)
end
return run()
