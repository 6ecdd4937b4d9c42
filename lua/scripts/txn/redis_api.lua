-- The `redis.*` functions and the other globals that a cross-slot script sees, unless it can use the server's own. Sets
-- `main` to a function that runs the script, or `message` to the compiler's error.
--
-- The module fails every call of a suspended script. One that caught these errors could loop forever, so level 1 replaces
-- the functions that catch them. Level 2 also journals random numbers, and covers the other ways to reach the globals.

local function is_suspension(failure)
  failure = type(failure) == 'table' and failure.err or failure
  return type(failure) == 'string' and string.find(failure, 'KWSTOP The script continues on another shard', 1, true)
end

local function rethrow_suspension(succeeded, ...)
  if not succeeded and is_suspension((...)) then
    error(..., 0)
  end
  return succeeded, ...
end

local function guarded_pcall(callee, ...)
  local text, level = ...
  if callee == error and type(level) == 'number' and level > 1 then
    return pcall(error, text, level + 1) -- skips this function
  end
  return rethrow_suspension(pcall(callee, ...))
end

local function guarded_xpcall(callee, handler)
  return rethrow_suspension(xpcall(callee, function(failure)
    return is_suspension(failure) and failure or handler(failure)
  end))
end

local function read_only_view(overrides, original)
  return setmetatable({}, { __index = setmetatable(overrides, { __index = original }), __newindex = original, __metatable = false })
end

local api = read_only_view({
  call = redis.call,
  setresp = function(...)
    redis.setresp(...)
    uses_resp3 = tonumber((...)) == 3
  end,
  pcall = function(...)
    local reply = try(...)
    if type(reply) == 'table' and reply.err and is_suspension(reply) then
      error(reply)
    end
    return reply
  end,
}, redis)

if script.guards == 1 then
  main = function()
    return script.main(api, api, keys, args, guarded_pcall, guarded_xpcall, math)
  end
else
  -- The names that a script gets as parameters instead of as globals. embedded.lua has the same list.
  local SHADOWED_GLOBALS = 'redis,server,KEYS,ARGV,pcall,xpcall,math,coroutine,_G,loadstring,load,getfenv'
  local get_globals, is_seeded

  -- Compiles `source` so that it takes the values of SHADOWED_GLOBALS from a function, which only its first line sees.
  local function compile(source, chunk_name)
    local chunk, problem = loadstring('local ' .. SHADOWED_GLOBALS .. '=(...)();' .. source, chunk_name)
    return chunk and function()
      local once = get_globals
      return chunk(function()
        local get = once or error
        once = nil
        return get()
      end)
    end, problem
  end

  -- The first pass ensures that `source` cannot end the function.
  local function guarded_loadstring(source, chunk_name)
    local chunk, problem = loadstring(source, chunk_name or source)
    if chunk then
      chunk, problem = compile('return function(...) ' .. source .. '\nend', chunk_name or source)
    end
    return chunk and chunk(), problem
  end

  --#include ../read_source

  local function guarded_load(reader, chunk_name)
    return guarded_loadstring(read_source(reader), chunk_name or '=(load)')
  end

  local random = read_only_view({
    randomseed = function(...)
      is_seeded = true
      return math.randomseed(...)
    end,
    random = function(...)
      local number = math.random(...)
      return is_seeded and number or tonumber(redis.call('ECHO', string.format('%.17g', number)))
    end,
  }, math)

  local coroutines = read_only_view({
    resume = function(...)
      return rethrow_suspension(coroutine.resume(...))
    end,
  }, coroutine)

  local overrides = { redis = api, server = rawget(_G, 'server') and api, KEYS = keys, ARGV = args, math = random }
  overrides.pcall, overrides.xpcall, overrides.coroutine = guarded_pcall, guarded_xpcall, coroutines
  overrides.loadstring, overrides.load = guarded_loadstring, guarded_load
  local globals = read_only_view(overrides, _G)
  overrides._G = globals
  overrides.getfenv = rawget(_G, 'getfenv') and function()
    return globals
  end

  function get_globals()
    return api, api, keys, args, guarded_pcall, guarded_xpcall, random, coroutines, globals, guarded_loadstring, guarded_load,
      rawget(overrides, 'getfenv')
  end

  if script.main then
    main = function()
      return script.main(get_globals())
    end
  else
    main, message = compile(match(script.source, '^#![^\n]*(.*)') or script.source, '@user_script')
  end
end
