-- The start of the scripts that migrate a window of slots. ARGV[1] is always the deadline.
--
-- The source keeps a backup of each key that it has sent until a replica of the target has the key. The backup is a hash
-- in the window's first slot. It has the field "EXPIRETIME DUMP" for each key, and the state "RUN_ID SLOT" in the field
-- "". RUN_ID identifies the target's process. SLOT is -1, or the slot of a batch that has failed and is not repaired yet.
-- That batch's keys have the field "?", followed by their dump if the slot could not be fenced.
--
-- A node above maxmemory lets a script write once it has run a deleting command, even if that deleted nothing. Scripts
-- therefore delete first. Valkey does not allow SETSLOT in scripts, because it waits for the replicas.

-- During a migration, Redis 7.4 and 8.0 look for a key in the slot of the previous command. A PING resets that slot.
local redis, native = redis, redis
local function after_ping(call)
  return function(...)
    native.call('PING')
    return call(...)
  end
end
if native.REDIS_VERSION_NUM >= 0x70400 then
  redis = { call = after_ping(native.call), pcall = after_ping(native.pcall), error_reply = native.error_reply }
end

--#include ../deadline
