-- On the source: sends the next part of a slot's large keys to the target. See docs/decisions/0029-copy-in-parts.md.
--
-- The mode is "follow" while clients use the keys, "lock" to lock them first, "finish" while they are locked, and
-- "commit" to delete them if the acknowledged part has made their copies equal.
--
-- Returns a status, the ID of the part, and the costs of its new elements and of its changes in bytes. The status is:
--
--   more        Call the script again.
--   ready       Continue with the next mode if the target acknowledges exactly this ID.
--   none        No key is left to copy.
--   failed      A key cannot be copied in parts, even while it is locked.
--   committed   The keys are deleted. The name and the backup value of each follow.
--#include ../../events
--#include ../prologue
--#include ../key_size
--#include ../migrate
--#include names
--#include types

local backup, mode, slot, tag, ack = ARGV[2], ARGV[7], ARGV[8], ARGV[9], ARGV[10]
local large_bytes, max_inspected, part_bytes = tonumber(ARGV[11]), ARGV[12], tonumber(ARGV[13])
local KEYS_MAX, ATTEMPTS = 64, 3
local QUEUED_NONE, QUEUED_UNKNOWN = 0, 2 -- see module/followed_keys.c
local lock_hash, carrier = hidden_key(tag, 'batch'), hidden_key(tag, 'part')
local is_locked, change_cost = mode ~= 'follow', 0

-- Returns the progress of a new attempt. It has no type if the key no longer needs a copy.
local function new_attempt(name, failures)
  local is_large = key_measurer(large_bytes, 1)(name) > large_bytes / 2
  local copy = hidden_key(tag, 'copy:' .. native.sha1hex(name))
  return { name = name, copy = copy, type = is_large and divisible_type(name), failures = failures, position = 0, chunk = 1 }
end

local function find_large_keys()
  local size_of, names = key_measurer(large_bytes, 16 * large_bytes), {}
  for _, name in ipairs(redis.call('CLUSTER', 'GETKEYSINSLOT', slot, max_inspected)) do
    if #names < KEYS_MAX and name ~= backup and name ~= lock_hash and size_of(name) > large_bytes and divisible_type(name) then
      names[#names + 1] = name
    end
  end
  return names
end

local function parse_commands(items)
  local commands, at = {}, 1
  while items[at] do
    local command = {}
    for i = 1, tonumber(items[at]) do
      command[i] = items[at + i]
    end
    command[1] = command[1]:lower()
    commands[#commands + 1], at = command, at + #command + 1
  end
  return commands
end

-- Returns false if the copy must start over. The expiry time is read only at the end.
local function follow(key, log, commands)
  local handler, events = types[key.type], {}
  for i = 1, #log, 2 do
    local event = log[i]
    if event ~= 'expire' and event ~= 'persist' then
      if not events[event] and not handler.events:find(' ' .. event .. ' ', 1, true) then
        return false
      end
      events[event], events[#events + 1], events[#events + 2] = true, event, log[i + 1]
    end
  end
  if redis.pcall('TYPE', key.name).ok ~= key.type or ack:find(key.copy, 1, true) then
    return false
  elseif #events == 0 and not key.is_inexact and not (handler.has_silent_writes and #commands > 0) then
    return true
  end
  key.is_complete, change_cost = false, change_cost + ELEMENT_COST * #commands
  return handler.follow(key, events, parse_commands(commands))
end

local function read(key)
  local handler = types[key.type]
  key.length = handler.size and redis.call(handler.size, key.name)
  while not key.is_complete and (budget > 0 or key.added > 0 or key.was_complete) do
    key.has_started, key.was_complete = true, false
    key.is_complete = handler.read(key)
  end
  key.was_complete = key.is_complete
  if key.is_complete and handler.finish then
    handler.finish(key)
  end
  if key.is_complete and handler.size then
    emit('expect', key.copy, handler.size, key.length)
  end
end

-- Returns the steps for each copy, and sets `state.status`. A key whose writes cannot be followed waits for its lock.
local function read_part(state)
  local changes, updates = redis.call('KW.FOLLOW', 'CHANGES'), {}
  local is_ready, has_keys, has_failed = changes[#changes] == QUEUED_NONE or not is_locked, false, false
  if changes[#changes] == QUEUED_UNKNOWN then -- no key has started yet
    state.status = 'more'
    return updates
  end
  for i, key in ipairs(state.keys) do
    steps, key.added = {}, 0
    if key.has_started and not follow(key, changes[2 * i - 1], changes[2 * i]) then
      local failures = (mode == 'follow' or mode == 'lock') and math.min(key.failures + 1, ATTEMPTS) or key.failures + 1
      steps, key = { { 'UNLINK', key.copy } }, new_attempt(key.name, failures)
      local outcome = failures < ATTEMPTS and 'Starting over.' or 'Its writers will wait while it is copied.'
      native.log(native.LOG_NOTICE, '<keyway> Cannot follow a change to a large key in slot ' .. slot .. '. ' .. outcome)
    elseif key.is_complete and mode == 'lock' then
      emit('expect', key.copy, 'EXISTS', 1) -- the target may have evicted it
    end
    if key.type and not key.is_complete and (is_locked or key.has_started or key.failures < ATTEMPTS) then
      if not key.has_started and budget > 0 then
        key = new_attempt(key.name, key.failures) -- nothing has followed it so far
      end
      key.added = key.added or 0
      if key.type and (key.has_started or budget > 0) then
        read(key)
      end
      is_ready = is_ready and key.is_complete and not (is_locked and key.is_inexact)
    end
    has_keys, has_failed = has_keys or key.type, has_failed or key.failures >= 2 * ATTEMPTS
    state.keys[i], updates[key.copy] = key, steps[1] and steps
  end
  state.status = has_failed and 'failed' or not has_keys and 'none' or is_ready and 'ready' or 'more'
  return updates
end

local function lock_keys(keys)
  redis.call('KW.CREATE', backup)
  redis.call('KW.CREATE', lock_hash)
  redis.call('HSET', backup, backup, 'locked')
  for _, key in ipairs(keys) do
    if key.type and redis.pcall('EXISTS', key.name) == 1 then
      redis.call('HSET', lock_hash, key.name, '?')
      redis.call('HSET', backup, key.name, '?')
    end
  end
end

local function commit(keys)
  local reply = { 'committed', '', 0, 0 }
  for _, key in ipairs(keys) do
    if key.type and redis.pcall('HGET', backup, key.name) == '?' then
      local value = digits(redis.call('PEXPIRETIME', key.name)) .. ' ' .. key.copy
      redis.call('HSET', backup, key.name, value)
      redis.call('UNLINK', key.name)
      reply[#reply + 1], reply[#reply + 2] = key.name, value
    end
  end
  redis.call('KW.FOLLOW', 'START')
  return reply
end

-- The source's replicas do not need the part. It expires on the target in case it arrives after the migration.
local function send(part)
  local BYTES_PER_MS = 20000
  redis.call('KW.CREATE', carrier)
  native.set_repl(native.REPL_NONE)
  redis.call('HSET', carrier, 'part', part)
  redis.call('PEXPIRE', carrier, '60000')
  native.set_repl(native.REPL_ALL)
  local reply = migrate({ carrier }, '0', #part / BYTES_PER_MS)
  redis.call('UNLINK', carrier)
  return reply
end

-- A failure after CHANGES would start the copy over, so this first checks that the node can write, even above maxmemory.
redis.call('KW.CREATE', carrier)
redis.call('UNLINK', carrier)

local saved, part = unpack(redis.call('KW.FOLLOW', 'STATE'))
local state, acknowledged = saved and cmsgpack.unpack(saved), ack:match('^%S*')
if not state or state.slot ~= slot or acknowledged ~= state.id and acknowledged ~= state.previous_id and state.number > 1 then
  local names = is_locked and {} or find_large_keys()
  redis.call('KW.FOLLOW', 'START', unpack(names))
  if #names == 0 then
    return { 'none', '', 0, 0 }
  end
  state, acknowledged = { slot = slot, session = now[1] .. '.' .. now[2] .. ':', number = 0, id = '', keys = {} }, ''
  for i, name in ipairs(names) do
    state.keys[i] = { name = name, copy = '', type = true, failures = 0 }
  end
end
if mode == 'lock' then
  lock_keys(state.keys)
end

budget = part_bytes
if acknowledged == state.id then
  local updates = read_part(state)
  if state.status == 'none' or state.status == 'failed' then
    redis.call('KW.FOLLOW', 'START')
    return { state.status, '', 0, 0 }
  elseif mode == 'commit' and state.status == 'ready' and not next(updates) then
    return with_marker('mute', function()
      return commit(state.keys)
    end)
  end
  state.number, state.previous_id = state.number + 1, state.id
  state.id = state.session .. state.number
  part = cmsgpack.pack(state.id, state.previous_id, updates)
  redis.call('KW.FOLLOW', 'STATE', cmsgpack.pack(state), part)
end
local reply = send(part)
return reply.err and reply or { state.status, state.id, part_bytes - budget, change_cost }
