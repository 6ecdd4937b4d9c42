-- Introduces this node to one that has forgotten it. ARGV: deadline, and that node's ID, IP address and port.
--#include ../deadline

local bus_port = ('\n' .. redis.call('CLUSTER', 'NODES')):match('\n' .. ARGV[2] .. ' [^@ ]*@([1-9]%d*)')
return redis.call('CLUSTER', 'MEET', ARGV[3], ARGV[4], bus_port or tostring(ARGV[4] + 10000))
