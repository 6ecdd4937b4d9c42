-- Points a replica at another primary. ARGV: deadline, the primary's ID.
--#include ../deadline
return redis.call('CLUSTER', 'REPLICATE', ARGV[2])
