-- Defines api.call() and api.pcall() from try(), which returns its errors.

function api.call(...)
  local reply = try(...)
  if type(reply) ~= 'table' or not reply.err then
    return reply
  end
  -- The server adds the line that raises the error. Substitute the caller's.
  local _, location = pcall(error, '', 3)
  local line = string.match(location, ':(%d+):')
  error(setmetatable(reply, {
    __newindex = function(failure, field, value)
      rawset(failure, field, field == 'line' and line or value)
    end,
  }))
end

api.pcall = try
