-- The journal, which makes each call of a script run exactly once although the script itself runs once per hop.
--
-- Calls are numbered in the order in which the script makes them. A call that an earlier hop has run returns its
-- recorded reply. A call whose keys are available on this node runs and is recorded. Any other call suspends the script.

local MAX_LOCAL_CALLS = 1000000 -- bounds the memory of a journal that may never be needed

local function is_internal(key)
  return match(key, '^keyway:') and (match(key, '^keyway:{') or match(key, '^keyway:fence:{'))
end

local position
local past -- by position: the names, keys and replies that earlier hops have recorded; nil if there are none
local log, log_length -- hop.log and its length
local deferred_key
local is_emulating -- the calls are not the script's own, and may use another protocol
local loop -- the functions of loops.lua, once the command has taken many hops

-- Returns a recorded reply, if the script is making the same call as before.
local function recall(is_same_call, reply)
  if not is_same_call then
    hop.failure = {
      err = 'ERR The script made different calls when it was resumed on another shard. A cross-slot script must be deterministic.',
    }
    suspend()
  end
  if type(reply) == 'table' then
    return cmsgpack.unpack(reply[1])
  end
  return reply
end

local function replay(name, key, other_keys)
  past.last_use[key or false] = position
  for i = 1, other_keys and #other_keys or 0 do
    past.last_use[other_keys[i]] = position
  end
  return recall(past.names[position] == name and past.keys[position] == (key or false), past.replies[position])
end

-- Tables are packed at once, because the script can modify them.
local function record(name, key, reply, at)
  if not past and log_length > 4 * MAX_LOCAL_CALLS and not request.distributed then
    hop.can_lock = false
  end
  if not (hop.can_lock or hop.watched) then
    return reply
  end
  local stored = reply
  if reply == nil or type(reply) == 'table' then
    stored = { cmsgpack.pack(reply) }
    if hop.resp == 3 then
      reply = cmsgpack.unpack(stored[1]) -- so that pairs() visits a map in the same order in every hop
    end
  end
  log[log_length + 1], log[log_length + 2], log[log_length + 3], log[log_length + 4] = at or position, name, key or false, stored
  log_length = log_length + 4
  return reply
end

local function is_push(name)
  name = name and lower(name)
  return name == 'lpush' or name == 'rpush'
end

-- A push that follows a successful push to the same locked list cannot fail, and its reply is known. Deferring it to a
-- later hop saves two hops for each iteration of a loop that moves elements to a list on another shard.
local function defer_push(name, key, ...)
  local previous = past.last_use[key]
  local is_current = previous and previous > past.last_flush
  local length = is_current and is_push(name) and is_push(past.names[previous]) and past.replies[previous]
  if type(length) ~= 'number' or select('#', ...) < 3 then
    return nil
  end
  local args = { ... }
  for i = 3, select('#', ...) do
    if type(args[i]) ~= 'string' and type(args[i]) ~= 'number' then
      return nil
    end
  end
  past.names[position], past.replies[position], past.last_use[key] = name, length + #args - 2, position
  deferred_key = deferred_key or key
  return past.replies[position]
end

local function want(key)
  if not hop.wanted then
    hop.wanted, hop.wanted_is_held = {}, past ~= nil and past.last_use[key] ~= nil
  end
  hop.wanted[#hop.wanted + 1] = key
end

local function first_unavailable(key, other_keys)
  if not acquire(key) then
    return key
  end
  for i = 1, other_keys and #other_keys or 0 do
    if not acquire(other_keys[i]) then
      return other_keys[i]
    end
  end
end

-- Returns the reply of a call that can never run, or nil if the script can be suspended for it.
local function error_for_unavailable(key)
  if key == hop.deadlocked_key then
    return {
      err = "DEADLOCK The script and another one each waited for a key that the other had locked. Declare '"
        .. key .. "' in KEYS.",
    }
  elseif hop.wrote and not hop.can_lock then
    return {
      err = "CROSSSLOT The script accessed '" .. key .. "' on another shard after it had written, and cross-slot "
        .. 'writes are unavailable. Run `keyway-cli doctor`, or give the keys a common hash tag.',
    }
  end
end

-- Makes the next call, which runs action(...) on the node that has `key` and `other_keys`. Both are optional. Returns
-- true and the reply, or false if the call must wait for another hop.
local function attempt(name, key, other_keys, writes, action, ...)
  if hop.suspended then
    error(SUSPENDED, 0)
  end
  position = position + 1
  if loop then
    local is_known, reply = loop.intercept(name, key, other_keys, writes, action, ...)
    if is_known then
      return true, reply
    end
  end
  if past and past.names[position] then
    return true, replay(name, key, other_keys)
  end
  local unavailable = key and (other_keys or not availability[key]) and first_unavailable(key, other_keys)
  if unavailable then
    local predicted = past and action == try and defer_push(name, key, ...)
    if predicted then
      return true, predicted
    end
    local reply = error_for_unavailable(unavailable)
    if reply then
      return true, record(name, key, reply)
    end
    local is_first = not hop.wanted
    want(unavailable)
    if loop and is_first then
      loop.prefetch(unavailable)
    end
    return false
  end
  if writes then
    prepare_write(key, other_keys)
  end
  local at = direct_log[1] and 4 * (position - direct_log[1])
  if at and direct_log[at + 1] then
    return true, record(name, key, (recall(direct_log[at + 2] == name, direct_log[at + 4])))
  end
  return true, record(name, key, (action(...)))
end

-- Like attempt(), but suspends the script if the call must wait.
local function invoke(...)
  local done, reply = attempt(...)
  if not done then
    suspend()
  end
  return reply
end

-- Starts the journal of a command. `segments` are the logs of the earlier hops.
local function open_journal(segments)
  position, log, log_length, deferred_key, past, loop = 0, {}, 0, nil, nil, nil
  hop.log, is_emulating = log, false
  if segments and segments[1] then
    past = { names = {}, keys = {}, replies = {}, last_use = {}, last_flush = 0 }
    for _, segment in ipairs(segments) do
      local entries = cmsgpack.unpack(segment)
      for i = 1, #entries, 4 do
        local at = entries[i]
        past.names[at], past.keys[at], past.replies[at] = entries[i + 1], entries[i + 2], entries[i + 3]
      end
    end
  end
  if segments and segments[LOOP_HOPS] then
    --#include loops
    loop = { intercept = intercept, prefetch = prefetch }
  end
end

-- Ends the journal of a command that has returned. It is not finished while writes are deferred.
local function close_journal()
  if deferred_key and not hop.suspended then
    want(deferred_key)
    hop.suspended = true
  end
end
