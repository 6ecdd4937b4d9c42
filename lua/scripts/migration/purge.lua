-- Deletes the copies that an interrupted handover has left in slots that this node does not own.
-- ARGV: deadline, then the first and the last slot of each range.
--#include ../deadline

for i = 2, #ARGV, 2 do
  if redis.SERVER_NAME == 'valkey' then
    for slot = tonumber(ARGV[i]), tonumber(ARGV[i + 1]) do
      if redis.call('CLUSTER', 'COUNTKEYSINSLOT', slot) > 0 then
        redis.call('CLUSTER', 'FLUSHSLOT', slot)
      end
    end
  else
    redis.call('TRIMSLOTS', 'RANGES', 1, ARGV[i], ARGV[i + 1])
  end
end
