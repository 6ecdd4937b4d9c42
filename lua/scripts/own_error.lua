-- Surrounds a client's script, and marks the error that it returns. That error can have the text of a node's rejection,
-- for which the proxy would send the call again.
-- luacheck: ignore 212

local result = (function(PROXY_PARAMETERS)
  PROXY_CODE()
end)()
if type(result) == 'table' and rawget(result, 'err') then
  --#include error_mark
end
return result
