-- The read of MOVE or COPY where cross-slot transactions are unavailable. Returns the key's DUMP payload, its expiry time
-- and the payload's SHA-1, or a null if the key does not exist.
local payload = redis.call('DUMP', KEYS[1])
if not payload then
  return false
end
return { payload, redis.call('PEXPIRETIME', KEYS[1]), redis.sha1hex(payload) }
