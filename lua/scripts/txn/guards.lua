-- Replaces the globals through which a script could catch its suspension, make different calls when it is replayed, or
-- reach the server's own `redis` table.

-- The names that a script gets as parameters instead of as globals. embedded.lua and direct.lua have the same list.
local SHADOWED_GLOBALS = 'redis,server,KEYS,ARGV,pcall,xpcall,math,coroutine,_G,loadstring,load,getfenv'

-- A script must not catch its own suspension.
local function rethrow_suspension(...)
  if hop.suspended then
    error(SUSPENDED, 0)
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

--#include ../read_source

-- Returns a function that returns the values of SHADOWED_GLOBALS.
local function create_globals(api, keys, args)
  local random, get_globals = create_math_table(), nil

  local function guarded_resume(...)
    return rethrow_suspension(coroutine.resume(...))
  end

  local function guarded_loadstring(source, chunk_name)
    return compile_with_arguments(source, chunk_name or source, get_globals)
  end

  local function guarded_load(reader, chunk_name)
    return compile_with_arguments(read_source(reader), chunk_name or '=(load)', get_globals)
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

-- Returns a function that runs the script, or nil and the compiler's message.
local function guard_script(script, api, keys, args)
  local get_globals = create_globals(api, keys, args)
  if not script.main then
    return compile(match(script.source, '^#![^\n]*(.*)') or script.source, '@user_script', get_globals)
  end
  return function()
    return script.main(get_globals())
  end
end
