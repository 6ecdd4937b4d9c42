-- Returns a `redis` table whose PUBLISH counts the proxy's subscribers, for a script without keyspace/preamble.lua. The
-- counts are in the last argument, which is removed.
-- luacheck: ignore 211/server, globals ARGV
local redis = (function(native)
  local subscribers = ARGV[1] and string.match(ARGV[#ARGV], '^%z%zkeyway:subscribers (.*)')
  if subscribers then
    ARGV[#ARGV] = nil
  end
  if not subscribers or subscribers == '' then
    return native
  end

  local handlers, api = {}, setmetatable({}, { __index = native })
  local function run(args)
    return native.pcall(args[1], args[2], args[3])
  end
  --#include keyspace/glob
  --#include keyspace/publish

  local function try(...)
    local name = ...
    if type(name) == 'string' and string.lower(name) == 'publish' and select('#', ...) == 3 then
      return handlers.publish({ ... })
    end
    return native.pcall(...)
  end

  --#include api_calls
  return api
end)(redis)
local server = rawget(_G, 'server') and redis
