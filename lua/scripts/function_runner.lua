#!lua name=PROXY_NAME
-- Runs the proxy's copy of a client's function library, which it compiles once. See lua/client_scripts/function_runner.h.
--
--   FCALL <name>_load 0 <digest> <code>                    compiles a library without its first line
--   FCALL <name>_<flags> <numkeys> <key>... <arg>... <call>  calls one of its functions
--
-- <call> is M to mark a returned error or U not to, then the function's name, and then the digest.

local NAME = 'PROXY_NAME'
local FLAGS = { 'no-writes', 'allow-oom', 'allow-stale', 'allow-cross-slot-keys' }
local GENERATION_BYTES = 8 * 1024 * 1024
local LIBRARY_BYTES = 16 * 1024

-- A library is dropped once it has not been used for an entire generation.
local libraries, older_libraries, bytes = {}, {}, 0
local callbacks = {}
-- The globals are unavailable while this library is being loaded, and slow afterward.
local type_of, raw_get

local function compile(code)
  local functions = {}
  local api = setmetatable({ call = false, pcall = false }, { __index = redis })
  function api.register_function(name, callback)
    if type(name) == 'table' then
      name, callback = name.function_name, name.callback
    end
    functions[name] = callback
  end
  local source = 'local redis = ... local server = redis; (function(...)\n' .. code ..
    '\nend)() return function(api) redis, server = api, api end'
  assert(loadstring(source, '@user_function'))(api)(redis)
  api.call, api.pcall = nil, nil
  function api.register_function()
    error({ err = 'ERR redis.register_function can only be called on FUNCTION LOAD command' })
  end
  return functions
end

local function find_library(digest)
  libraries[digest] = libraries[digest] or older_libraries[digest]
  return libraries[digest]
end

local function load_library(_, args)
  local digest, code = args[1], args[2]
  type_of, raw_get = type, rawget
  if find_library(digest) then
    return
  end
  if bytes > GENERATION_BYTES then
    libraries, older_libraries, bytes, callbacks = {}, libraries, 0, {}
  end
  libraries[digest] = compile(code)
  bytes = bytes + #code + LIBRARY_BYTES
end

local function find_callback(call)
  local functions = find_library(string.sub(call, -40))
  callbacks[call] = functions and functions[string.sub(call, 2, -41)]
  return callbacks[call]
end

local function run(keys, args)
  local count = #args
  local call = args[count]
  local callback = callbacks[call] or find_callback(call)
  if not callback then
    return { err = 'ERR Function not found' }
  end
  args[count] = nil
  local result = callback(keys, args)
  if type_of(result) == 'table' and raw_get(result, 'err') and string.sub(call, 1, 1) == 'M' then
    --#include error_mark
  end
  return result
end

redis.register_function({ function_name = NAME .. '_load', callback = load_library, flags = { FLAGS[1], FLAGS[2], FLAGS[3] } })
for number = 0, 2 ^ #FLAGS - 1 do
  local flags = {}
  for position = 1, #FLAGS do
    if number % 2 ^ position >= 2 ^ (position - 1) then
      flags[#flags + 1] = FLAGS[position]
    end
  end
  redis.register_function({ function_name = NAME .. '_' .. number, callback = run, flags = flags })
end
