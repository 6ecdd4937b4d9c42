-- Runs one function of a library as a script. See lua/client_scripts/functions.h.
--
-- txn/errors.lua finds the function's name in the minified text, after the declaration of `kw_called`. The library's code
-- can see that variable and `kw_loaded`, so they must not get short names.
--#keep kw_called kw_loaded
-- luacheck: ignore 211/redis 211/server

local kw_called
local kw_loaded
local redis = setmetatable({
  register_function = function(name, callback)
    if kw_loaded then
      error({ err = 'ERR redis.register_function can only be called on FUNCTION LOAD command' })
    end
    if type(name) == 'table' then
      name, callback = name.function_name, name.callback
    end
    if name == PROXY_FUNCTION_NAME then
      kw_called = callback
    end
  end,
}, { __index = redis })
local server = redis;

(function()
  PROXY_LIBRARY_CODE()
end)()
kw_loaded = true
return kw_called(KEYS, ARGV)
