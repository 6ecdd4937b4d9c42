-- Makes a former primary a replica of its successor.
-- ARGV: deadline, the successor's ID, its previous replication ID, the offset at which that history ended, and "keep" if
-- the node must keep its keys.
--
-- Only a primary without keys can become a replica. This node's keys belong to slots that it no longer owns.
--#include ../deadline

local own_line = redis.call('CLUSTER', 'NODES'):match('[^\n]*myself[^\n]*')
local has_slots = own_line:match('connected.*'):find(' %d')

-- Without a lease, Valkey may ignore the cluster bus until its migrations end (module/lease/fence.c). Unlike SETSLOT, DELSLOTS can
-- end them in a script. The node then needs a moment to hear of its successor, so the caller tries again.
local open_slot = has_slots and '(%d+)%-[<>]%-' or '(%d+)%-<%-'
local lease = redis.call('INFO', 'keyway'):match('keyway_lease:(%a+)')
if (lease == 'expired' or lease == 'waiting') and own_line:find(open_slot) then
  for slot in own_line:gmatch(open_slot) do
    redis.pcall('CLUSTER', 'ADDSLOTS', slot) -- DELSLOTS rejects a slot without an owner
    redis.call('CLUSTER', 'DELSLOTS', slot)
  end
  return
elseif ARGV[5] == 'keep' then
  return
elseif has_slots or not own_line:find('master') then
  return redis.error_reply('ERR it is no primary without slots')
end

-- The module rejects FLUSHALL while the node has locks, but these locks are stale.
local info = redis.call('INFO', 'replication', 'modules')
if info:find('module:name=keyway,') then
  redis.pcall('KW.ENTER')
end

-- The emptied node must get a full synchronization. Otherwise:
--
--   1. It asks to continue from an offset that is part of the successor's history, and the successor agrees.
--   2. It reaches the successor's offset without the earlier keys, and joins the in-sync set.
--   3. The next failover promotes it, and those keys are lost.
--
-- Its offset must therefore first pass the end of the shared history, and each FLUSHALL advances it. A node with replicas
-- must not empty them, so it waits for its next replication PING instead. The caller tries again.
local replication_id, offset = info:match('master_replid:(%x+).*master_repl_offset:(%d+)')
if replication_id == ARGV[3] and tonumber(offset) < tonumber(ARGV[4]) then
  return info:find('connected_slaves:0') and redis.call('FLUSHALL', 'ASYNC')
end
redis.call('FLUSHALL', 'ASYNC')
return redis.call('CLUSTER', 'REPLICATE', ARGV[2])
