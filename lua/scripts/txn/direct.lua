-- The fast path for a script that stays on one shard. Follows locks.lua.
--
-- Lua creates all functions of the following files again on every call, which costs several times as much as a short
-- script. Most scripts only make successful calls on their own shard, and need none of them. This file runs such a script
-- and returns early. If the script does anything else, it is stopped, and the full runtime runs it from the beginning.
-- The calls that have already run then return the replies that are recorded here.

local direct = {
  status = nil, -- the result of enter(), or false if a forwarded script must not take locks
  wrote = false,
  names = {}, -- of the calls that have run
  replies = {}, -- in the journal's format
}

-- Returns the keys and arguments of the EVALSHA that starts at args[first], and whether it is read-only.
local function split_script_call(args, first)
  local key_count, keys, script_args = tonumber(args[first + 2]), {}, {}
  for i = 1, key_count do
    keys[i] = args[first + 2 + i]
  end
  for i = 1, #args - first - 2 - key_count do
    script_args[i] = args[first + 2 + key_count + i]
  end
  return keys, script_args, args[first] == 'EVALSHA_RO'
end

-- Returns true and the script's result, or false if the script needs the full runtime. `key_slots` maps the keys that
-- are known to be available to their slots.
local function run_directly(key_slots, keys, args, stops_at_write)
  local MAX_CALLS = 10000
  local specs, names, replies = EMBEDDED.specs, direct.names, direct.replies
  local count, stopped = 0, false

  -- The script cannot catch this error, because pcall and coroutines also stop it.
  local function stop()
    stopped = true
    error('stopped')
  end

  -- Returns the key's slot, if the key is on this node and is not locked.
  local function check_key(key)
    local slot = type(key) == 'string' and sub(key, 1, 7) ~= 'keyway:' and call('CLUSTER', 'KEYSLOT', key)
    if not slot or not probe(slot) or lock_of(slot, key) then
      stop()
    end
    key_slots[key] = slot
    return slot
  end

  -- keyspecs.lua describes the specs. A command without keys may concern other shards, unless it is listed here.
  local function check_all_keys(spec, words)
    local first, last, step = match(spec, '^%a %S+ (%d+) (%S+) (%d+)')
    first, last = tonumber(first), tonumber(last)
    if first == 0 and (lower(words[1]) == 'time' or lower(words[1]) == 'publish') then
      return
    elseif not first or first == 0 then
      stop()
    end
    local previous
    for i = first, last < 0 and #words + last or last, tonumber(step) do
      local slot = key_slots[words[i + 1]] or check_key(words[i + 1])
      if previous and slot ~= previous then
        stop()
      end
      previous = slot
    end
  end

  local function run_call(...)
    local name, key = ...
    local spec = specs[name]
    if stopped or not spec or count == MAX_CALLS or stops_at_write and sub(spec, 1, 1) == 'w' then
      stop()
    elseif #spec > 1 then
      check_all_keys(spec, { ... })
    elseif not key_slots[key] then
      check_key(key)
    end
    local reply = try(...)
    local is_table = type(reply) == 'table'
    if is_table and reply.err then
      stop() -- the call has changed nothing, so the full runtime repeats it
    end
    count = count + 1
    names[count], replies[count] = name, is_table and { cmsgpack.pack(reply) } or reply
    direct.wrote = direct.wrote or sub(spec, 1, 1) == 'w'
    return reply
  end

  local restricted = { __index = stop, __newindex = stop, __metatable = false }
  local function view(fields)
    return setmetatable({}, { __index = fields, __newindex = stop, __metatable = false })
  end
  local api = view(setmetatable({
    call = run_call,
    pcall = run_call,
    error_reply = redis.error_reply,
    status_reply = redis.status_reply,
    sha1hex = redis.sha1hex,
  }, restricted))
  local deterministic_math = view(function(_, name)
    return (name == 'random' or name == 'randomseed') and stop or math[name]
  end)
  local unavailable = setmetatable({}, restricted)

  -- The arguments are SHADOWED_GLOBALS in sandbox.lua.
  local succeeded, result =
    pcall(EMBEDDED.main, api, api, keys, args, stop, stop, deterministic_math, unavailable, unavailable, stop, stop, stop)
  return succeeded and not stopped, result
end

local has_fast_path = EMBEDDED.main and sub(EMBEDDED.source, 1, 2) ~= '#!'

if KEYS[1] then
  -- See run_forwarded() in hops.lua.
  local slot = tonumber(ARGV[1])
  direct.status = ARGV[3] ~= '' and enter()
  if has_fast_path and direct.status ~= 'PAUSED' and probe(slot) and not has_locks[slot] then
    local key_slots, keys, args = {}, split_script_call(ARGV, 5)
    for _, key in ipairs(keys) do
      key_slots[key] = slot
    end
    local finished, result = run_directly(key_slots, keys, args)
    if finished then
      return result
    end
  end
else
  read_request()
  request.max_bytes, request.kinds, request.frames = tonumber(next_arg()), next_arg(), next_list()
  if request.step == 'begin' then
    direct.status = request.can_lock and enter(request.slots) or 'NOMODULE'
  end
  -- See steps.begin() in hops.lua.
  local may_run = direct.status and direct.status ~= 'PAUSED' and direct.status ~= 'RESERVED' and not request.distributed
  local words = has_fast_path and may_run and request.kinds == 's' and parse_frame(request.frames[1])
  if words and words[1] == 'EVALSHA' and words[2] == EMBEDDED.sha1 and probe(request.home_slot) and not check_keys() then
    local key_slots = {}
    for i, key in ipairs(request.keys) do
      key_slots[key] = request.key_slots[i]
    end
    local keys, args = split_script_call(words, 1)
    local finished, result = run_directly(key_slots, keys, args, request.tries_home)
    if finished then
      return { 'OK', direct.wrote and 1 or 0, { { result } }, '', {}, 0, {}, {} }
    end
  end
end
