-- The journal, which makes each call of a script run exactly once although the script itself runs once per hop. Follows
-- frames.lua.
--
-- Calls are numbered in the order in which the script makes them. A call that an earlier hop has run returns its
-- recorded reply. A call whose keys are available on this node runs and is recorded. Any other call suspends the script.

local SUSPENDED = { err = 'ERR The script was suspended' }
local MAX_LOCAL_CALLS = 1000000 -- bounds the memory of a journal that may never be needed
local EXPIRY_HORIZON_MS = 60000

local hop = {
  can_lock = false, -- whether locks can protect the keys that it has written
  wrote = false, -- whether the transaction has changed anything, in this hop or before
  suspended = false,
  wanted = nil, -- list of the keys that it could not use; the next hop starts at the first one
  wanted_is_held = false, -- whether the transaction already has a lock on that key
  watched = nil, -- in a read without locks: the set of keys that it may use
  deadlocked_key = nil, -- the calls that wait for this key fail
  refusal = nil, -- the step's reply, if it cannot continue
  failure = nil, -- the error that ends the current command
  read_only = false, -- whether the current script may only read
  resp = 2, -- the current script's redis.setresp()
}

-- Keys ------------------------------------------------------------------------------------------------------------

local slot_by_tag = {}
local availability, touched, written = {}, {}, {}
local held = {} -- the details of the locks that this transaction already had
local overdue = {} -- keys that would have expired between hops: their real and their temporary expiry times

local function slot_of(key)
  local slot = slot_by_tag[key]
  if not slot then
    local tag = match(key, '^[^{]*{([^}]+)}')
    tag = tag and '{' .. tag .. '}' or key
    slot = slot_by_tag[tag] or call('CLUSTER', 'KEYSLOT', key)
    slot_by_tag[tag] = slot
  end
  return slot
end

local function suspend(refusal)
  hop.suspended, hop.refusal = true, hop.refusal or refusal
  error(SUSPENDED)
end

local function require_writing(slot)
  local refusal = start_writing(slot, request.needs_memory)
  if refusal then
    suspend(refusal)
  end
end

-- Gives a key its expiry time back for the duration of this hop. Time stands still within a script.
local function resume_expiry(slot, key, expiry)
  require_writing(slot)
  local temporary = math.max(expiry, now_ms() + 1)
  overdue[key] = temporary > expiry and { real = expiry, temporary = temporary } or nil
  try('KW.EXPIREAT', key, format('%.0f', temporary))
  set_lock(slot, key, '')
  held[key] = ''
end

local function real_expiry(key)
  local expiry = call('PEXPIRETIME', key)
  return overdue[key] and overdue[key].temporary == expiry and overdue[key].real or expiry
end

-- Returns whether this hop can use the key.
local function acquire(key)
  local available = availability[key]
  if available ~= nil then
    return available
  end
  local slot = slot_of(key)
  available = (not hop.watched or hop.watched[key]) and probe(slot) and true or false
  if available then
    local owner, detail = lock_of(slot, key)
    available = not owner or owner == request.id
    held[key] = available and detail or nil
    if available and detail and sub(detail, 1, 1) == '@' then
      resume_expiry(slot, key, tonumber(sub(detail, 2)))
    end
  end
  availability[key] = available
  if available then
    touched[#touched + 1] = key
  end
  return available
end

-- Locks the keys that this hop has used, and adds their slots to the set `slots`. Until the next hop, these keys must
-- not expire, and their new elements must not reach a blocked client.
local function hold_touched_keys(slots, continues)
  for _, key in ipairs(touched) do
    local slot, detail = slot_of(key), ''
    local ttl = continues and call('PTTL', key) or -1
    if ttl >= 0 and ttl < EXPIRY_HORIZON_MS and module_loaded then
      detail = format('@%.0f', real_expiry(key))
      call('KW.EXPIREAT', key, -1)
      overdue[key] = nil
    end
    if not held[key] then
      take_lock(slot, key, detail)
    elseif held[key] ~= detail then
      set_lock(slot, key, detail)
    end
    if written[key] and continues then
      try('KW.UNBLOCK', 'SOURCE', key)
    end
    slots[slot] = true
  end
end

local function restore_overdue_keys()
  for key in pairs(overdue) do
    local expiry = real_expiry(key)
    if expiry > 0 then
      try('KW.EXPIREAT', key, format('%.0f', expiry))
    end
  end
end

-- Journal ---------------------------------------------------------------------------------------------------------

local position
local past -- by position: the names, keys and replies that earlier hops have recorded; nil if there are none
local log, log_length -- the new entries: position, name, key and reply
local deferred_key

-- Starts the journal of a command. `segments` are the logs of the earlier hops.
local function open_journal(segments)
  position, log, log_length, deferred_key, past = 0, {}, 0, nil, nil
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
end

local function packed_log()
  return cmsgpack.pack(log)
end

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
local function record(name, key, reply)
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
  log[log_length + 1], log[log_length + 2], log[log_length + 3], log[log_length + 4] = position, name, key or false, stored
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
  local previous = past and past.last_use[key]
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

-- Tells defer_push() that the last call has changed keys without naming them.
local function forget_list_lengths()
  if past then
    past.last_flush = position
  end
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

local function prepare_write(key, other_keys)
  if hop.watched or request.tries_home then
    suspend({ 'WRITE' })
  elseif not writing and (request.step == 'hop' or request.needs_memory) then
    require_writing(request.entry_slot)
  end
  hop.wrote = true
  written[key or false] = true
  for i = 1, other_keys and #other_keys or 0 do
    written[other_keys[i]] = true
  end
end

-- Makes the next call, which runs action(...) on the node that has `key` and `other_keys`. Both are optional. Returns
-- true and the reply, or false if the call must wait for another hop.
local function attempt(name, key, other_keys, writes, action, ...)
  if hop.suspended then
    error(SUSPENDED)
  end
  position = position + 1
  if past and past.names[position] then
    return true, replay(name, key, other_keys)
  end
  local unavailable = key and (other_keys or not availability[key]) and first_unavailable(key, other_keys)
  if unavailable then
    local predicted = action == try and defer_push(name, key, ...)
    if predicted then
      return true, predicted
    end
    local reply = error_for_unavailable(unavailable)
    if reply then
      return true, record(name, key, reply)
    end
    want(unavailable)
    return false
  end
  if writes then
    prepare_write(key, other_keys)
  end
  if direct.names[position] then
    return true, record(name, key, (recall(direct.names[position] == name, direct.replies[position])))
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

-- Makes one call for each key, in any order, and returns the list of replies. This takes one hop per shard.
local function scatter(name, keys, writes, action)
  local replies, complete = {}, true
  for i, key in ipairs(keys) do
    local done, reply = attempt(name, key, nil, writes, action, key, i)
    replies[i], complete = reply, complete and done
  end
  if not complete then
    suspend()
  end
  return replies
end

-- Ends the journal of a command that has returned. It is not finished while pushes are deferred.
local function close_journal()
  if deferred_key and not hop.suspended then
    want(deferred_key)
    hop.suspended = true
  end
end
