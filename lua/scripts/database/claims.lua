--keyway
-- Reports which keys this node can have, so that a flush notices keys that move (proxy/keyspace/flush.c).
-- ARGV[1] is the only slot of interest, or -1. Returns:
--
--   its ID, or "" on a replica
--   a text that changes if it restarts, or if key families move
--   its configuration epoch
--   how many slots have an owner in its view
--   the slots that it owns, as "0-99,120"
--   the slots that it migrates or imports key by key
--   the IDs of the nodes to which it migrates them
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
return {
  flags:find('master') and id or '',
  incarnation,
  tonumber(epoch),
  tonumber(redis.call('CLUSTER', 'INFO'):match('cluster_slots_assigned:(%d+)')),
  table.concat(slots, ','),
  table.concat(open, ','),
  targets,
}
