-- Runs one function of a library as a script. See lua/script/functions.h.
--
-- txn/errors.lua finds the function's name in the minified text, after the declaration of `kw_called`. The library's code
-- can see that variable, so it must not get a short name.
--#keep kw_called
-- luacheck: ignore 211/redis 211/server

local kw_called
local redis = setmetatable({
  register_function = function(name, callback)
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
return kw_called(KEYS, ARGV)
