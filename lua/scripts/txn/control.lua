-- The steps that take and release locks, and through records.lua, all other steps that run no commands.

--#include constants
--#include locks

local steps = {}

-- Before the commit point: locks all of the request's keys or none.
function steps.lock()
  local status = enter(request.slots)
  local refusal = status ~= 'OK' and { status } or check_keys() or start_writing(request.key_slots[1], request.needs_memory)
  if refusal then
    return refusal
  end
  for i, key in ipairs(request.keys) do
    take_lock(request.key_slots[i], key, '')
  end
  return { 'OK' }
end

-- Releases the request's slots. With the flag `everywhere`, releases every slot of this node instead. With
-- `home_first`, releases nothing unless that also deletes the transaction record.
function steps.release()
  enter(request.slots)
  if request.home_first and not probe(request.home_slot) then
    return { 'MOVED' }
  end
  if request.everywhere then
    --#include slots
    for i, number in ipairs(try('KW.SLOTS', 0)) do
      request.slots[i] = slot_with_number(number)
    end
  end
  local status = 'OK'
  for _, slot in ipairs(request.slots) do
    if not probe(slot) then
      status = 'MOVED'
    else
      local refusal = release_slot(slot)
      if refusal then
        return refusal
      end
    end
  end
  return { status }
end

read_request()
if not steps[request.step] then
  --#include records
end
return steps[request.step]()
