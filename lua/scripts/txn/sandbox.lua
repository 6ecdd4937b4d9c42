-- Runs a user's script with a `redis` table whose calls go through the journal. Follows emulation.lua.

-- The names that a script gets as parameters instead of as globals. lua/script_profile.c and direct.lua have the same list.
local SHADOWED_GLOBALS = 'redis,server,KEYS,ARGV,pcall,xpcall,math,coroutine,_G,loadstring,load,getfenv'

-- Calls -----------------------------------------------------------------------------------------------------------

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

local function dispatch_slowly(...)
  local args = { ... }
  for i = 1, select('#', ...) do
    if type(args[i]) == 'number' then
      -- Server versions differ in how they format fractions and large numbers.
      args[i] = args[i] % 1 == 0 and math.abs(args[i]) < 1e15 and format('%d', args[i]) or call('ECHO', args[i])
    elseif type(args[i]) ~= 'string' then
      return try(...) -- the server's own error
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
  return hop.emulate(args, keys, writes)
end

local function dispatch(...)
  local name, key = ...
  local spec = specs[name]
  local writes = spec == 'w'
  if (spec == 'r' or writes and not hop.read_only) and (availability[key] or type(key) == 'string' and not is_internal(key)) then
    local done, reply = attempt(name, key, nil, writes, try, ...)
    if not done then
      suspend()
    end
    return reply
  elseif hop.resp == 2 then
    return dispatch_slowly(...)
  end
  redis.setresp(2)
  local reply = dispatch_slowly(...)
  redis.setresp(3)
  return reply
end

-- Errors ----------------------------------------------------------------------------------------------------------

-- A call in a return statement leaves no stack frame, so its line must be found in the source.
local function guess_line(source, command)
  local first
  local number = 0
  for line in string.gmatch(source .. '\n', '([^\n]*)\n') do
    number = number + 1
    if find(line, 'return%s+[%w_.]*call%s*%(') then
      first = first or number
      if find(line, tostring(command), 1, true) then
        return number
      end
    end
  end
  return first or 1
end

-- Words an uncaught error as the server does.
local function script_error(failure, script)
  local line = failure.caller_line or failure.command and guess_line(script.source, failure.command) or failure.line or 1
  local function_name = match(script.source, "^#![^\n]*\nlocal kw_called .- if n=='([%w_]+)'") -- see lua/functions.c
  local chunk = function_name and 'user_function:' or 'user_script:'
  local origin = (redis.VALKEY_VERSION_NUM or 0) >= 0x90100 and '' or (function_name or script.sha1) .. ', '
  local message = string.gsub(tostring(failure.err or 'ERR unknown error'), 'user_script:', chunk, 1)
  return { err = message .. ' script: ' .. origin .. 'on @' .. chunk .. line .. '.' }
end

-- Globals ---------------------------------------------------------------------------------------------------------

local function reject_assignment()
  local _, location = pcall(error, '', 3)
  error({ err = 'ERR ' .. location .. 'Attempt to modify a readonly table', caller_line = match(location, ':(%d+):') })
end

local function read_only_view(overrides, original)
  local fields = setmetatable(overrides, { __index = original })
  return setmetatable({}, { __index = fields, __newindex = reject_assignment, __metatable = false })
end

local function create_redis_table()
  local api = { pcall = dispatch }

  function api.call(...)
    local reply = dispatch(...)
    if type(reply) == 'table' and reply.err then
      local _, location = pcall(error, '', 3)
      error({ err = reply.err, caller_line = match(location, ':(%d+):'), command = ... or '' })
    end
    return reply
  end

  function api.setresp(...)
    redis.setresp(...)
    hop.resp, hop.emulate = tonumber((...)), nil
  end

  return read_only_view(api, redis)
end

-- A script must not catch its own suspension.
local function rethrow_suspension(...)
  if hop.suspended then
    error(SUSPENDED)
  end
  return ...
end

local function guarded_pcall(callee, ...)
  local message, level = ...
  if callee == error and type(level) == 'number' and level > 1 then
    return pcall(error, message, level + 1) -- skips this function
  end
  return rethrow_suspension(pcall(callee, ...))
end

local function guarded_xpcall(...)
  return rethrow_suspension(xpcall(...))
end

-- Random numbers are journaled, unless the script has chosen its own seed.
local function create_math_table()
  local api, seeded = {}, false

  function api.randomseed(...)
    seeded = true
    return math.randomseed(...)
  end

  function api.random(...)
    if seeded then
      return math.random(...)
    end
    return (invoke('random', nil, nil, false, math.random, ...))
  end

  return read_only_view(api, math)
end

-- Compiles `source` so that it takes the values of SHADOWED_GLOBALS from a function, which only its first line sees.
local function compile(source, chunk_name, get_globals)
  local chunk, message = loadstring('local ' .. SHADOWED_GLOBALS .. '=(...)();' .. source, chunk_name)
  return chunk and function()
    local given = false
    return chunk(function()
      if not given then
        given = true
        return get_globals()
      end
    end)
  end, message
end

-- Like compile(), for a chunk that takes arguments. The first pass ensures that `source` cannot end the function.
local function compile_with_arguments(source, chunk_name, get_globals)
  local chunk, message = loadstring(source, chunk_name)
  if chunk then
    chunk, message = compile('return function(...) ' .. source .. '\nend', chunk_name, get_globals)
  end
  return chunk and chunk(), message
end

-- Returns a function that returns the values of SHADOWED_GLOBALS.
local function create_globals(keys, args)
  local api, random = create_redis_table(), create_math_table()
  local get_globals

  local function guarded_resume(...)
    return rethrow_suspension(coroutine.resume(...))
  end

  local function guarded_loadstring(source, chunk_name)
    return compile_with_arguments(source, chunk_name or source, get_globals)
  end

  local function guarded_load(reader, chunk_name)
    local pieces = {}
    for piece in reader do
      if piece == '' then
        break
      end
      pieces[#pieces + 1] = piece
    end
    return compile_with_arguments(table.concat(pieces), chunk_name or '=(load)', get_globals)
  end

  local coroutines = read_only_view({ resume = guarded_resume }, coroutine)
  local overrides = {
    redis = api,
    server = rawget(_G, 'server') and api,
    KEYS = keys,
    ARGV = args,
    pcall = guarded_pcall,
    xpcall = guarded_xpcall,
    math = random,
    coroutine = coroutines,
    loadstring = guarded_loadstring,
    load = guarded_load,
  }
  local globals = read_only_view(overrides, _G)
  overrides._G = globals
  overrides.getfenv = rawget(_G, 'getfenv') and function()
    return globals
  end

  function get_globals()
    return api, api, keys, args, guarded_pcall, guarded_xpcall, random, coroutines, globals, guarded_loadstring, guarded_load,
      rawget(overrides, 'getfenv')
  end

  return get_globals
end

-- Scripts ---------------------------------------------------------------------------------------------------------

-- Runs a script from its beginning, and returns its result. That is meaningless if hop.suspended is set afterward.
local function run_script(script, keys, args, read_only)
  local get_globals = create_globals(keys, args)
  local main, message
  if script.main then
    main = function()
      return script.main(get_globals())
    end
  else
    local body = match(script.source, '^#![^\n]*(.*)') or script.source
    main, message = compile(body, '@user_script', get_globals)
    if not main then
      return { err = 'ERR Error compiling script (new function): ' .. message }
    end
  end
  if sub(script.source, 1, 2) == '#!' and find(script.source, '^[^\n]*allow%-oom') and not read_only and not hop.watched then
    start_writing(request.entry_slot)
  end
  hop.read_only, hop.resp, hop.emulate = read_only, 2, nil
  local succeeded, result = xpcall(main, __redis__err__handler)
  hop.read_only = false
  redis.setresp(2)
  redis.set_repl(redis.REPL_ALL)
  if succeeded then
    return result
  end
  return not hop.suspended and script_error(type(result) == 'table' and result or { err = result }, script)
end
