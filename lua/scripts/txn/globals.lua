-- Replaces every global through which a script could reach the server's `redis` table, catch its suspension, or get a value
-- that differs between nodes. Sets `main` to a function that runs `script`, or `message` to the compiler's error.
--
-- The includer defines `api`, `guarded_pcall`, `guarded_xpcall`, `guarded_coroutines`, `echo` and `name_of`.

-- The names that a script gets as parameters instead of as globals. embedded.lua has the same list.
local SHADOWED_GLOBALS = 'redis,server,KEYS,ARGV,pcall,xpcall,math,tostring,coroutine,_G,loadstring,load,getfenv,os,collectgarbage,gcinfo'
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

-- Returns the number that the first run of this call has passed.
local function journal(number)
  return tonumber(echo('ECHO', string.format('%.17g', number)))
end

local random = read_only_view({
  randomseed = function(...)
    is_seeded = true
    return math.randomseed(...)
  end,
  random = function(...)
    local number = math.random(...)
    return is_seeded and number or journal(number)
  end,
}, math)

-- The nodes' CPU clocks are unrelated, so the script's clock advances by the time between its calls on one node.
local script_clock, node_clock
local system = rawget(_G, 'os') and read_only_view({
  clock = function()
    local now = os.clock()
    script_clock, node_clock = journal(script_clock and script_clock + now - node_clock or now), now
    return script_clock
  end,
}, os)

local function collect(option, ...)
  local result = collectgarbage(option, ...)
  if option == 'step' then
    return journal(result and 1 or 0) == 1
  end
  return (option or 'collect') == 'collect' and result or journal(result)
end

local function count_kilobytes()
  return journal(gcinfo())
end

local coroutines = read_only_view(guarded_coroutines, coroutine)
local overrides = { redis = api, server = rawget(_G, 'server') and api, KEYS = keys, ARGV = args, math = random }
overrides.pcall, overrides.xpcall, overrides.coroutine = guarded_pcall, guarded_xpcall, coroutines
overrides.loadstring, overrides.load = guarded_loadstring, guarded_load
overrides.tostring, overrides.os, overrides.collectgarbage, overrides.gcinfo = name_of, system, collect, count_kilobytes
local globals = read_only_view(overrides, _G)
overrides._G = globals
overrides.getfenv = rawget(_G, 'getfenv') and function()
  return globals
end

function get_globals()
  return api, api, keys, args, guarded_pcall, guarded_xpcall, random, name_of, coroutines, globals, guarded_loadstring,
    guarded_load, rawget(overrides, 'getfenv'), system, collect, count_kilobytes
end

if script.main then
  main = function()
    return script.main(get_globals())
  end
else
  main, message = compile(string.match(script.source, '^#![^\n]*(.*)') or script.source, '@user_script')
end
