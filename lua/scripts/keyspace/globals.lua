-- Replaces the globals through which a script could reach the server's own `redis` table.

local _G, loadstring, load = (function()
  -- These functions exist only on a server that enables its deprecated Lua API.
  if rawget(_G, 'getfenv') and PROXY_REJECTS_ENVIRONMENTS then
    error('getfenv and setfenv are not supported in databases 1 to 15 or with key families', 0)
  end

  local globals = {}
  for name, value in pairs(_G) do
    globals[name] = value
  end
  globals._G, globals.redis, globals.server = globals, redis, redis.SERVER_NAME and redis

  -- The first pass reports syntax errors, and ensures that `source` cannot end the enclosing function.
  function globals.loadstring(source, chunk_name)
    local chunk, message = loadstring(source, chunk_name or source)
    if not chunk then
      return nil, message
    end
    local head = 'local redis,server,_G,loadstring,load=... return function(...) '
    chunk = loadstring(head .. source .. '\nend', chunk_name or source)
    return chunk(redis, redis, globals, globals.loadstring, globals.load)
  end

  --#include ../read_source

  function globals.load(reader, chunk_name)
    return globals.loadstring(read_source(reader), chunk_name or '=(load)')
  end

  return setmetatable(globals, { __index = _G, __newindex = _G, __metatable = false }), globals.loadstring, globals.load
end)()
