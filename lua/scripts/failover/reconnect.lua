-- Points a replica at the address that its own node table has for its primary. If the replica learns of a new address
-- through gossip, Redis updates the table but keeps replicating from the old address.
-- Redis 7.0 can also leave a replica following a former primary that is now a replica of ARGV[1], the shard's primary.
local nodes = redis.call('CLUSTER', 'NODES')
local primary_id = nodes:match('myself,slave%S* (%x+)')
if primary_id and nodes:match(primary_id .. ' %S+@%S+ slave%S* (%x+)') == ARGV[1] then
  return redis.call('CLUSTER', 'REPLICATE', ARGV[1])
end
local address = primary_id and nodes:match(primary_id .. ' (%S+):%d+@')
if address and address ~= redis.call('INFO', 'replication'):match('master_host:(%S+)') then
  return redis.call('CLUSTER', 'REPLICATE', primary_id)
end
