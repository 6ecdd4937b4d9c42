-- Reconnects a replica to its shard's primary. ARGV: that primary's ID, and its previous replication ID.
local nodes, replication = redis.call('CLUSTER', 'NODES'), redis.call('INFO', 'replication')
local followed = nodes:match('myself,slave%S* (%x+)')
local line = followed and nodes:match(followed .. ' (%S+@[^\n]*)')
if not line then
  return
end

-- Redis 7.0 can leave a replica following a former primary that is now a replica itself. Redis also reassigns no replicas
-- when a primary without slots is replaced. A replica that has restarted no longer knows its replication ID.
local is_orphan = line:find('connected$') and replication:match('master_replid:(%x+)') == ARGV[2]
  or line:find('disconnected$') and replication:find('master_link_down_since_seconds:-1', 1, true)
if is_orphan and followed ~= ARGV[1] or line:match(' slave%S* (%x+)') == ARGV[1] then
  return redis.call('CLUSTER', 'REPLICATE', ARGV[1])
end

-- If the replica learns of a new address through gossip, Redis updates its node table but keeps using the old address.
local address = line:match('^(%S+):%d+@')
if address and address ~= replication:match('master_host:(%S+)') then
  return redis.call('CLUSTER', 'REPLICATE', followed)
end
