-- Visits each slot of a list of ranges. A space or a comma precedes each range.
local function for_each_slot(ranges, visit)
  for first, last in ranges:gmatch('[ ,](%d+)%-?(%d*)') do
    for slot = tonumber(first), tonumber(last) or tonumber(first) do
      visit(slot)
    end
  end
end

-- Visits those that are in a set. Assigning nil to any other slot could rehash the whole table, for each of them.
local function for_each_slot_in(slots, ranges, visit)
  for_each_slot(ranges, function(slot)
    if slots[slot] then
      visit(slot)
    end
  end)
end

-- Runs the CLUSTER subcommand for each range in a set of slots. One call per slot would take seconds for a whole shard.
local function for_each_range(subcommand, slots)
  local first
  for slot = 0, 16384 do
    if first and not slots[slot] then
      redis.call('CLUSTER', subcommand, first, slot - 1)
    end
    first = slots[slot] and (first or slot)
  end
end

-- Unassigns a set of slots, regardless of their owners. A replica may do that, but not run SETSLOT.
local function unassign(slots)
  if not next(slots) then
    return
  end
  local assigned = {}
  for ranges in redis.call('CLUSTER', 'NODES'):gmatch('connected([^\n]*)') do
    for_each_slot_in(slots, ranges, function(slot)
      assigned[slot] = true
    end)
  end
  for_each_range('DELSLOTSRANGE', assigned)
end

local function take(slots)
  if next(slots) then
    unassign(slots)
    for_each_range('ADDSLOTSRANGE', slots)
  end
end

local function set_of(ranges)
  local slots = {}
  for_each_slot(' ' .. ranges, function(slot)
    slots[slot] = true
  end)
  return slots
end
