-- Marks the error in the table `result`, if it has one. The mark follows the error's code, which the node's statistics
-- count. The proxy removes it. The table itself stays unchanged, because it can be a constant of a library.

local text = rawget(result, 'err')
if type(text) == 'string' then
  -- The server turns a line break into a space.
  local code, message = string.match(text, '^(%u+)%f[%z%s](.*)')
  -- No rejection has a longer code.
  if code and #code <= 16 then
    return { err = code .. ' KW.RAN' .. message, ignore_error_stats_update = rawget(result, 'ignore_error_stats_update') }
  end
end
