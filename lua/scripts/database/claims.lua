--keyway
-- Reports which keys this node can have, so that a flush notices keys that move (proxy/keyspace/flush.c).
-- ARGV[1] is the only slot of interest, or -1. Any other arguments are those of KW.HOLD. Returns:
--
--   its ID, or "" on a replica
--   a text that changes if it restarts, or if key families move
--   its configuration epoch
--   how many slots have an owner in its view
--   the slots that it owns, as "0-99,120"
--   the slots that it migrates or imports key by key
--   the IDs of the nodes to which it migrates them
--   the serial of the hold, which is 0 if it is not drained, and -1 if the node needs or supports none
local info = redis.call('INFO', 'server', 'keyway')
if info:find('keyway_lease:expired') or info:find('keyway_lease:waiting') then
  return { err = 'LOADING this primary has no lease, so it may have dropped its slots' }
end
local incarnation = (info:match('run_id:%x+') or '') .. (info:match('keyway_move_serial:%d+') or '')

local nodes = redis.pcall('CLUSTER', 'NODES')
if nodes.err then
  return nodes
end

local id, flags, epoch, rest = nodes:match('%f[%x](%x+) %S+ (myself%S*) %S+ %d+ %d+ (%d+) %a+([^\n]*)')

local hold = -1
if ARGV[2] and flags:find('master') and info:find('keyway_flush_holds:1') then
  hold = redis.call('KW.HOLD', unpack(ARGV, 2))
  if hold == 0 and ARGV[3] ~= '0' then
    return redis.pcall('KW.LOCKED') -- the proxy repeats this call, and reserves the node for it
  end
end

local slots, open, targets = {}, {}, {}
for range in rest:gmatch(' ([%d-]+)') do
  slots[#slots + 1] = range
end
for slot, direction, peer in rest:gmatch('%[(%d+)%-(.)%-(%x+)%]') do
  if ARGV[1] == '-1' or ARGV[1] == slot then
    open[#open + 1] = slot
    if direction == '>' and peer ~= targets[#targets] then
      targets[#targets + 1] = peer
    end
  end
end

-- CLUSTER INFO would visit every slot again. Its count is needed only if the ranges are too many to add up quickly.
local assigned = 0
if #nodes > 4096 then
  assigned = tonumber(redis.call('CLUSTER', 'INFO'):match('cluster_slots_assigned:(%d+)'))
else
  for ranges in nodes:gmatch('connected( [%d %-]+)') do
    for first, last in ranges:gmatch(' (%d+)%-?(%d*)') do
      assigned = assigned + (tonumber(last) or first) - first + 1
    end
  end
end
return {
  flags:find('master') and id or '',
  incarnation,
  tonumber(epoch),
  assigned,
  table.concat(slots, ','),
  table.concat(open, ','),
  targets,
  hold,
}
