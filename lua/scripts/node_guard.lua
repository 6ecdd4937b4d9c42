-- Returns a `redis` table that rejects commands which would act on a whole node, and the module's commands. A node holds
-- a part of every database, and Keyway's own keys. This only prevents accidents: the script can still reach the server's
-- table through `_G`.
-- luacheck: ignore 211/server
local redis = (function(native)
  local node_commands = { dbsize = true, flushall = true, flushdb = true, keys = true, randomkey = true, scan = true }
  local type, lower, sub, native_pcall = type, string.lower, string.sub, native.pcall
  local api = setmetatable({}, { __index = native })

  local function try(...)
    local name = ...
    name = type(name) == 'string' and lower(name) or ''
    if node_commands[name] then
      return { err = "ERR A script that is confined to one shard cannot call '" .. name .. "', which needs all shards" }
    elseif sub(name, 1, 3) == 'kw.' then
      -- Returns the server's error for an unknown command.
      return native_pcall('')
    end
    return native_pcall(...)
  end

  --#include api_calls
  return api
end)(redis)
local server = rawget(_G, 'server') and redis
