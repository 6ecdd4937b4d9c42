-- A write of MOVE or COPY where cross-slot transactions are unavailable. ARGV[1] is the event that clients receive.
--#include ../events

-- KEYS are the destination and a temporary key. The other arguments are those of RESTORE.
if ARGV[1] == 'copy_to' then
  redis.call('RESTORE', KEYS[2], ARGV[2], ARGV[3], 'ABSTTL', 'REPLACE')
  local copied = redis.pcall('COPY', KEYS[2], KEYS[1], unpack(ARGV, 5))
  redis.call('UNLINK', KEYS[2])
  return copied == 0 and { err = 'BUSYKEY The key was not copied.' } or copied
end

return with_marker('as ' .. ARGV[1], function()
  if ARGV[1] == 'move_to' then
    return redis.pcall('RESTORE', KEYS[1], unpack(ARGV, 2))
  end
  -- Deletes the source, unless its DUMP payload no longer has the SHA-1 in ARGV[2].
  local payload = redis.call('DUMP', KEYS[1])
  if not payload then
    return 1
  end
  return redis.sha1hex(payload) == ARGV[2] and redis.call('UNLINK', KEYS[1]) or 0
end)
