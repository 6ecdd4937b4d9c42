-- The start of the scripts that migrate a window of slots. meta/migration/migration.c has the overview. ARGV[1] is always
-- the deadline.
--
-- The source keeps two records of the batch in flight (see docs/internals/migration.md):
--
--   keyway:{TAG}batch    The lock hash, in each slot of the batch. The module rejects commands on the keys that are its fields.
--   keyway:{TAG}backup   The backup key, a hash in the window's first slot.
--
-- The backup key has a field for each key of the batch. Its value tells repair.lua what to do on the target:
--
--   ?                 The source still has the key. Delete any copy.
--   EXPIRETIME DUMP   The key was sent. Restore it if it is missing, and otherwise correct its expiry time.
--   EXPIRETIME COPY   The key was copied in parts. Rename the hidden key COPY.
--   EXPIRETIME        Keyway 0.2 has sent the key to a target without a replica. Correct its expiry time.
--   *...              A RESP array of small keys that were copied in advance. This one field stands for a "?" for each.
--
-- One more field has the backup key's own name. It is "locked" from LOCK until UNLOCK, and "" between batches.
--
-- A node above maxmemory lets a script write once it has run a deleting command, even if that deleted nothing. Scripts
-- therefore first delete the field "keyway:{}", which never exists.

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

-- In a migrating slot, a command on a missing key fails, so the scripts take an error to mean that the key is missing. A
-- primary without a lease rejects commands on existing keys too, so those errors must stop the script. Otherwise, begin.lua
-- would overlook an interrupted batch, for example.
local try = after_ping(native.pcall)
function redis.pcall(...)
  local reply = try(...)
  if type(reply) == 'table' and reply.err and (reply.err:find('^LOCKED') or reply.err:find('^LOADING')) then
    error(reply)
  end
  return reply
end

--#include ../deadline
