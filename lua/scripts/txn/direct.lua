-- The fast path for a forwarded script (see run_forwarded() in hops.lua). Follows locks.lua.
--
-- Lua creates all functions of the following files again on every call, which costs several times as much as a short
-- script. Most scripts only make successful calls in their own slot, and need none of them. This file runs such a script
-- and returns early. If the script does anything else, it is stopped, and the full runtime runs it from the beginning.
-- The calls that have already run then return the replies that are recorded here.

local direct = {
  status = nil, -- the result of enter(), or false if the script must not take locks
  wrote = false,
  names = {}, -- of the calls that have run
  replies = {}, -- in the journal's format
}

-- Returns true and the script's result, or false if the script needs the full runtime.
local function run_directly()
  local MAX_CALLS = 10000
  local specs, names, replies = EMBEDDED.specs, direct.names, direct.replies
  local keys, args, in_slot = {}, {}, {}
  local count, stopped = 0, false

  local key_count = tonumber(ARGV[7])
  for i = 1, key_count do
    keys[i] = ARGV[7 + i]
  end
  for i = 1, #ARGV - 7 - key_count do
    args[i] = ARGV[7 + key_count + i]
  end

  -- The script cannot catch this error, because pcall and coroutines also stop it.
  local function stop()
    stopped = true
    error('stopped')
  end

  local function check_key(key)
    if type(key) ~= 'string' or sub(key, 1, 7) == 'keyway:' then
      stop()
    elseif key ~= KEYS[1] and (match(key, '^[^{]*{([^}]+)}') or key) ~= (match(KEYS[1], '^[^{]*{([^}]+)}') or KEYS[1]) then
      stop()
    end
    in_slot[key] = true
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
    for i = first, last < 0 and #words + last or last, tonumber(step) do
      check_key(words[i + 1])
    end
  end

  local function run_call(...)
    local name, key = ...
    local spec = specs[name]
    if stopped or not spec or count == MAX_CALLS then
      stop()
    elseif #spec > 1 then
      check_all_keys(spec, { ... })
    elseif not in_slot[key] then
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

  local restricted = { __index = stop, __newindex = stop }
  local function view(fields)
    return setmetatable({}, { __index = fields, __newindex = stop })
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

if KEYS[1] then
  local slot = tonumber(ARGV[1])
  direct.status = ARGV[3] ~= '' and enter()
  if direct.status ~= 'PAUSED' and probe(slot) and not has_locks[slot] and sub(EMBEDDED.source, 1, 2) ~= '#!' then
    local finished, result = run_directly()
    if finished then
      return result
    end
  end
end
