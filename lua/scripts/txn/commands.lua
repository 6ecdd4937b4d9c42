-- Everything that is needed for a command other than a script's call on one key.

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

-- Tells defer_push() that the last call has changed keys without naming them.
local function forget_list_lengths()
  if past then
    past.last_flush = position
  end
end

--#include slots
--#include frames
--#include keyspecs
--#include emulation

-- Calls of a script -----------------------------------------------------------------------------------------------

-- Returns whether the command passes the checks that the server makes before it rejects a write.
local function is_callable(args)
  local name = specs[args[1]] == 'container' and args[1] .. '|' .. args[2] or args[1]
  local info = call('COMMAND', 'INFO', name)[1]
  local arity = info[2]
  for _, flag in ipairs(info[3]) do
    if flag.ok == 'noscript' then
      return false
    end
  end
  return #args == arity or arity < 0 and #args >= -arity
end

-- Redis 7.0 rejects blocking commands in scripts. Returns the server's error for such a call, which must not be emulated.
local function blocking_error(args, keys)
  local name = lower(args[1])
  if find(name, '^b[lrz]') and not is_callable(args) then
    return try(unpack(args))
  elseif find(name, '^xread') and redis.REDIS_VERSION_NUM < 0x070200 then
    for i = lower(args[2]) == 'group' and 5 or 2, #args - 2 * #keys do
      if lower(args[i]) == 'block' then
        return try(args[1], 'BLOCK', 0, 'COUNT', 1, 'COUNT', 1) -- the same error, without keys
      end
    end
  end
end

local function dispatch_slowly(...)
  local args = { ... }
  for i = 1, select('#', ...) do
    if type(args[i]) == 'number' then
      -- Server versions differ in how they format fractions and large numbers.
      args[i] = args[i] % 1 == 0 and math.abs(args[i]) < 1e15 and format('%d', args[i]) or call('ECHO', args[i])
    elseif type(args[i]) ~= 'string' then
      -- The server's own error. It is journaled, because the fast path expects every call of this command to be.
      return invoke('invalid', nil, nil, false, try, ...)
    end
  end
  local spec = args[1] and spec_of(args)
  if args[1] and find(args[1], '^[Kk][Ww]%.') then
    return try('') -- the module's commands are unknown to clients
  elseif not spec then
    return try(...)
  end
  local keys, writes = keys_of(spec, args), sub(spec, 1, 1) == 'w'
  if writes and hop.read_only then
    return is_callable(args) and { err = 'ERR Write commands are not allowed from read-only scripts.' } or try(...)
  end
  for _, key in ipairs(keys) do
    if is_internal(key) then
      return { err = "ERR Key names that begin with 'keyway:{' or 'keyway:fence:{' are reserved for Keyway" }
    end
  end
  if share_slot(keys) and not needs_emulation(args, spec) then
    redis.setresp(hop.resp)
    return invoke(args[1], keys[1], keys[2] and keys, writes, try, ...)
  elseif request.forwarded and hop.read_only then
    suspend({ 'RESTART' }) -- the node does not allow temporary keys in a read-only call
  end
  hop.emulate = hop.emulate or create_emulator(false)
  is_emulating = true
  local reply = blocking_error(args, keys) or hop.emulate(args, keys, writes)
  is_emulating = false
  return reply
end

-- Commands of a client --------------------------------------------------------------------------------------------

local function describe(spec, args)
  return { spec and keys_of(spec, args) or {}, spec and sub(spec, 1, 1) == 'w' }
end

local function run_emulated_frame(frame)
  local args = parse_frame(frame)
  local spec = spec_of(args)
  -- The server's answer is journaled, so that a shard whose server lacks the command can continue its emulation.
  local needs_server = not spec or find(spec, 'movable', 1, true)
  local description = needs_server and invoke('GETKEYS', nil, nil, false, describe, spec, args) or describe(spec, args)
  local keys, writes = declare(description[1]), description[2]
  if not keys[1] then
    return invoke(args[1], nil, nil, false, run_frame, frame, writes) -- the server reports what is wrong
  end
  is_emulating = true
  local reply = create_emulator(true)(args, keys, writes)
  return type(reply) == 'table' and reply.client_reply or { reply }
end

local function run_single_slot_frames(first)
  local replies, complete = {}, true
  for i = first, #program.frames do
    local kind, frame = sub(program.kinds, i, i), program.frames[i]
    if kind ~= 'r' and kind ~= 'w' then
      break
    end
    local args = sub(frame, 1, 1) == '*' and parse_frame(frame)
    local spec = args and spec_of(args)
    local keys = declare(spec and keys_of(spec, args) or {})
    local done, reply = attempt(kind, keys[1], keys, kind == 'w', run_frame, frame, kind == 'w')
    replies[#replies + 1], complete = done and (is_error(reply) and { reply } or reply), complete and done
  end
  if not complete then
    suspend()
  end
  return replies
end
