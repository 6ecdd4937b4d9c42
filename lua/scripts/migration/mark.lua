-- On the source: marks the window's slots as migrating, unless one of them has locks.
-- ARGV: deadline, the target's ID or "" to only check, then the number and the hash tag of each slot.
-- Returns three lists of slots: those with locks, those with locks that are already marked, and the other marked ones.
--#include prologue

local target, slots = ARGV[2], {}
for i = 3, #ARGV, 2 do
  slots[#slots + 1] = ARGV[i]
end
-- The reservation keeps new transactions out of the window, so that a busy slot cannot starve the migration. Only
-- a flush has a higher priority.
redis.pcall('KW.ENTER', 2, 100, unpack(slots))

-- In a slot that is already marked, a command on a missing key fails. That error reveals the mark.
local locked, stuck, marked = {}, {}, {}
for i = 3, #ARGV, 2 do
  local slot, prefix = tonumber(ARGV[i]), 'keyway:{' .. ARGV[i + 1]
  local found = redis.pcall('EXISTS', prefix .. '}locks')
  -- The locks of queued batches are in memory. An older module has neither those nor this command.
  if found == 1 or redis.pcall('KW.QUEUED', slot) == 1 then
    locked[#locked + 1] = slot
    if type(redis.pcall('EXISTS', prefix .. '}tmp:0')) == 'table' then
      stuck[#stuck + 1] = slot
    end
  elseif type(found) == 'table' then
    marked[#marked + 1] = slot
  end
end

if #locked == 0 and target ~= '' then
  for _, slot in ipairs(slots) do
    redis.call('CLUSTER', 'SETSLOT', slot, 'MIGRATING', target)
  end
end
return { locked, stuck, marked }
