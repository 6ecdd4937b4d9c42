-- Takes back the slots that a replaced primary has claimed, and outbids it. Returns nil if the node cannot tell yet.
-- ARGV: deadline, the shard's slots, the nodes whose claims are void, 1 to fail if a claim has deleted the keys, and 1 to
-- raise the epoch even if no slot is missing.
--#include ../deadline
--#include slot_ranges

local nodes, needs_keys, outbids = redis.call('CLUSTER', 'NODES'), ARGV[4] == '1', ARGV[5] == '1'
local own_slots, missing = nodes:match('myself,master[^\n]*connected([^\n]*)'), {}
local lease = redis.call('INFO', 'keyway'):match('keyway_lease:(%a+)')
if not own_slots or lease == 'expired' or lease == 'waiting' then
  return
elseif own_slots:gsub(' ', ',') ~= ',' .. ARGV[2] then
  -- A slot is missing if it is unassigned, or belongs to a node whose claim is void. Any other owner keeps it.
  missing = set_of(ARGV[2])
  for line in nodes:gmatch('[^\n]+') do
    local keeps = line:find('myself') or not ARGV[3]:find(line:match('^%x+'), 1, true)
    for_each_slot_in(missing, keeps and line:match('connected(.*)') or '', function(slot)
      missing[slot] = nil
    end)
  end
end

-- The claim may have made this node delete the keys of those slots. If it took them back empty, the leader would flush the
-- claimant, which may have the only copy. So the node must still have keys outside its own slots.
if next(missing) and needs_keys then
  local keys = tonumber(redis.call('INFO', 'keyspace'):match('db0:keys=(%d+)') or 0)
  for_each_slot(own_slots, function(slot)
    keys = keys - redis.call('CLUSTER', 'COUNTKEYSINSLOT', slot) -- Redis 8.8 counts only in its own slots
  end)
  if keys == 0 then
    return redis.error_reply('ERR it has no keys in them, so another node may have the only copy')
  end
end
take(missing)
return (outbids or next(missing)) and redis.call('CLUSTER', 'BUMPEPOCH') or 0
