-- On the source: records that the target no longer has copies of the failed batch. ARGV: deadline, the backup's name.
--#include ../events

return with_marker('mute', function()
  --#include prologue

  local run_id = redis.call('HGET', ARGV[2], ''):match('^%S+')
  redis.call('HDEL', ARGV[2], ARGV[2])
  return redis.call('HSET', ARGV[2], '', run_id .. ' -1')
end)
