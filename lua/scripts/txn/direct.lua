-- The fast path for an embedded script.
--
-- Most scripts only make successful calls that each use one slot, and need no sandbox. A script that does anything else
-- is stopped, and the full runtime runs it from the beginning. The calls that have already run then return the replies in
-- `direct_log`.

local MAX_DIRECT_CALLS = 10000
local HASH_TAG = '^[^{]*({[^}]+})'

local direct_log = {} -- like hop.log
local direct_wrote = false

-- Returns the keys and arguments of the EVALSHA that starts at args[first], whether it is read-only, and its SHA1.
local function split_script_call(args, first)
  local last_key, keys, script_args = first + 2 + args[first + 2], {}, {}
  for i = first + 3, last_key do
    keys[i - first - 2] = args[i]
  end
  for i = last_key + 1, #args do
    script_args[i - last_key] = args[i]
  end
  return keys, script_args, args[first] == 'EVALSHA_RO', args[first + 1]
end

-- Returns the keys of a call with a long spec (see keyspecs.lua) if they share a hash tag, or else nil. A command without
-- keys may concern other shards, unless it is listed here.
local function keys_with_one_tag(spec, words)
  local first, last, step = string.match(spec, '^%a %S+ (%d+) (%S+) (%d+)')
  if first == '0' then
    return (words[1]:lower() == 'time' or words[1]:lower() == 'publish') and { false } or nil
  end
  local keys = {}
  last = tonumber(last)
  for i = first, last < 0 and #words + last or last, step do
    local key = words[i + 1]
    local tag = type(key) == 'string' and (not keys[1] or string.match(key, HASH_TAG))
    if not tag or keys[1] and tag ~= string.match(keys[1], HASH_TAG) then
      return nil
    end
    keys[#keys + 1] = key
  end
  return keys[1] and keys
end

-- Returns true and the script's result, or false if it has not finished. `past` has the journal's entries. `access` maps
-- the keys that are known to be usable to 'r' or 'w'. For other keys, admit(name, key, writes) must return true. The key
-- is false for a call that has none.
local function run_directly(keys, args, past, access, admit)
  local try, specs, log = redis.pcall, EMBEDDED.specs, direct_log
  local position, stopped = 0, false

  -- The script cannot catch this error, because pcall and coroutines also stop it.
  local function stop()
    stopped = true
    error('stopped', 0)
  end

  local function require_access(name, key, mode)
    if access[key] ~= 'w' and access[key] ~= mode then
      access[key] = admit(name, key, mode == 'w') and mode or stop()
    end
  end

  local function run_call(...)
    local name, key = ...
    local mode, all_keys = specs[name], nil
    if stopped or not mode or not key and #mode == 1 or position == MAX_DIRECT_CALLS then
      stop()
    elseif #mode > 1 then
      all_keys = keys_with_one_tag(mode, { ... }) or stop()
      mode, key = string.sub(mode, 1, 1), all_keys[1]
    end
    local at = 4 * position
    position = position + 1
    if past[at + 1] then
      local reply = past[at + 4]
      if past[at + 1] ~= position or past[at + 2] ~= name or past[at + 3] ~= key then
        stop()
      elseif type(reply) ~= 'table' then
        return reply
      end
      reply = cmsgpack.unpack(reply[1])
      return reply.err and stop() or reply
    end
    if all_keys and all_keys[2] then
      for _, other in ipairs(all_keys) do -- nothing counts as written until all keys are available
        require_access(name, other, 'r')
      end
      for _, other in ipairs(all_keys) do
        require_access(name, other, mode)
      end
    end
    require_access(name, key, mode)
    local reply = try(...)
    local is_table = type(reply) == 'table'
    if is_table and reply.err then
      stop() -- the call has changed nothing, so the runtime repeats it
    end
    at = #log
    log[at + 1], log[at + 2], log[at + 3], log[at + 4] = position, name, key, is_table and { cmsgpack.pack(reply) } or reply
    direct_wrote = direct_wrote or mode == 'w'
    return reply
  end

  local function view(index)
    return setmetatable({}, { __index = index, __newindex = stop, __metatable = false })
  end

  local api = view(function(_, name)
    if name == 'call' or name == 'pcall' then
      return run_call
    end
    return (name == 'error_reply' or name == 'status_reply' or name == 'sha1hex') and redis[name] or stop()
  end)
  local unavailable = EMBEDDED.needs_guards and view(stop)
  local safe_math = not EMBEDDED.needs_guards and math or view(function(_, name)
    return (name == 'random' or name == 'randomseed') and stop or math[name]
  end)
  -- The arguments are SHADOWED_GLOBALS in guards.lua.
  local succeeded, result = pcall(EMBEDDED.main, api, api, keys, args, stop, stop, safe_math, unavailable, unavailable, stop, stop, stop)
  return succeeded and not stopped, result
end

local has_fast_path = EMBEDDED.main and not string.match(EMBEDDED.source, '^#!')

-- A forwarded script (see step_forwarded.lua) that stays in its slot needs nothing from the other files. These two calls
-- are those of enter() and probe(). The second one returns false if the slot is entirely here and has no locks.
if KEYS[1] and has_fast_path and (ARGV[3] == '' or redis.pcall('KW.ENTER').ok ~= 'PAUSED')
  and not redis.pcall('MEMORY', 'USAGE', ARGV[1] .. 'locks') then
  local access, keys, args = {}, split_script_call(ARGV, 5)
  for i = 1, #keys do
    access[keys[i]] = 'w'
  end
  local finished, result = run_directly(keys, args, {}, access, function(_, key)
    local tag = type(key) == 'string' and not string.match(key, '^keyway:') and string.match(key, HASH_TAG)
    return key == false or tag and tag == string.match(KEYS[1], HASH_TAG)
  end)
  if finished then
    return result
  end
end
