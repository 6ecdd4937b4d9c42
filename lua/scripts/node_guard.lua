-- Returns a `redis` table that rejects commands which would act on a whole node, and the module's commands. A node holds
-- a part of every database, and Keyway's own keys. In database 0, it also rejects the names of those keys. This only
-- prevents accidents: the script can still reach the server's table through `_G`, which a restricted user lacks.
-- luacheck: ignore 211/server
local redis = (function(native)
  local node_commands = { dbsize = true, flushall = true, flushdb = true, keys = true, randomkey = true, scan = true }
  local type, lower, sub, native_pcall = type, string.lower, string.sub, native.pcall
  local api = setmetatable({}, { __index = native })

  local prefixes = PROXY_DATABASE_PREFIXES -- of the numbered databases; false if key names need no check
  local byte, find, match = string.byte, string.find, string.match

  local function is_reserved(name)
    local prefix = match(name, '^[{<]db%w+[}>]')
    return prefix and find(prefixes, prefix, 1, true) or find(name, '^keyway:q?{') or find(name, '^keyway:fence:{')
  end

  -- Only the node can tell whether an argument with such a name is a key.
  local function has_reserved_key(...)
    for _, key in ipairs(_G.redis.pcall('COMMAND', 'GETKEYS', ...)) do
      if is_reserved(key) then
        return true
      end
    end
  end

  --#include refusal

  local allowed = {} -- the commands that the script has called, as it has spelled them

  local function try(...)
    local args = { ... }
    local command = args[1]
    if not allowed[command] then
      local name = type(command) == 'string' and lower(command) or ''
      if node_commands[name] then
        return refuse(native_pcall, "A script that is confined to one shard cannot call '" .. name .. "', which needs all shards")
      elseif sub(name, 1, 3) == 'kw.' then
        -- Returns the server's error for an unknown command.
        return native_pcall('')
      elseif name == '' or name == 'spublish' then -- a shard channel may have any name
        return native_pcall(...)
      end
      allowed[command] = true
    end
    for i = 2, prefixes and #args or 0 do
      local arg = args[i]
      -- Nearly all arguments differ from "{db", "<db" and "keyway:" in their third byte.
      local third = type(arg) == 'string' and byte(arg, 3)
      if (third == 98 or third == 121) and is_reserved(arg) and has_reserved_key(...) then
        return refuse(native_pcall, 'The script uses a key name that is reserved for another database or for Keyway')
      end
    end
    return native_pcall(...)
  end

  --#include api_calls
  return api
end)(redis)
local server = rawget(_G, 'server') and redis
