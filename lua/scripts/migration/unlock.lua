-- On the source: unlocks a batch. ARGV: deadline, the backup key's name, then the hash tag of each slot.
--#include prologue

-- In a migrating slot, a command on a missing key fails.
for i = 3, #ARGV do
  redis.pcall('UNLINK', 'keyway:{' .. ARGV[i] .. '}batch')
end
redis.pcall('HDEL', ARGV[2], 'keyway:{}')
redis.pcall('HSET', ARGV[2], ARGV[2], '')
