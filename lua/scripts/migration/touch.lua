-- On the target: makes a write that leaves nothing behind, for WAIT. ARGV: deadline, the backup's name.
--#include prologue

redis.call('SET', ARGV[2], '')
return redis.call('DEL', ARGV[2])
