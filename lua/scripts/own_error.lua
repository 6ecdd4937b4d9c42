-- Surrounds a script that may return the text of a node's rejection, and marks its error, so that the proxy does not send
-- the call again. The mark follows the error's code, which the node's statistics count. The proxy removes it.
-- luacheck: ignore 212

return (function(result)
  if type(result) == 'table' and type(rawget(result, 'err')) == 'string' then
    local code, message = string.match(result.err, '^(%u+)%f[%z ](.*)')
    -- No rejection has a longer code.
    if code and #code <= 16 then
      result.err = code .. ' KW.RAN' .. message
    end
  end
  return result
end)((function(...)
  PROXY_CODE()
end)())
