-- The start of the scripts that migrate a window of slots. ARGV[1] is always the deadline.
--
-- The source keeps two records of the batch in flight (see docs/decisions/0022-migrate-batch-locks.md):
--
--   keyway:{TAG}batch    A hash in each slot of the batch. The module rejects commands on the keys that are its fields.
--   keyway:fence:{TAG}   The backup key, a hash in the window's first slot. A key's field is "?" while the source has the
--                        key, and then "EXPIRETIME DUMP", or "EXPIRETIME COPY" for a key that was copied in parts. If the
--                        target has no replica, only "EXPIRETIME" remains, and nothing for a key without one. The field
--                        with the backup's own name is "locked" or "". A batch of small keys that were copied in advance has
--                        one field instead, with a RESP array of the names that would be "?".
--
-- A node above maxmemory lets a script write once it has run a deleting command, even if that deleted nothing. Scripts
-- therefore first delete the field "keyway:{}", which never exists.
-- Valkey does not allow SETSLOT in scripts, because it waits for the replicas.

-- During a migration, Redis 7.4 and 8.0 look for a key in the slot of the previous command. A PING resets that slot.
local native = redis
local function after_ping(call)
  return native.REDIS_VERSION_NUM < 0x70400 and call
    or function(...)
      native.call('PING')
      return call(...)
    end
end
local redis = { call = after_ping(native.call), error_reply = native.error_reply }

-- The scripts take an error to mean that a key is missing. That is not so on a primary without a lease.
local try = after_ping(native.pcall)
function redis.pcall(...)
  local reply = try(...)
  if type(reply) == 'table' and reply.err and (reply.err:find('^LOCKED') or reply.err:find('^LOADING')) then
    error(reply)
  end
  return reply
end

--#include ../deadline
