-- Reports a script's uncaught error as the server does.

-- A call in a return statement leaves no stack frame, so its line must be found in the source.
local function guess_line(source, command)
  local first
  local number = 0
  for line in string.gmatch(source .. '\n', '([^\n]*)\n') do
    number = number + 1
    if find(line, 'return%s+[%w_.]*call%s*%(') then
      first = first or number
      if find(line, tostring(command), 1, true) then
        return number
      end
    end
  end
  return first or 1
end

local function script_error(failure, script)
  local line = failure.caller_line or failure.command and guess_line(script.source, failure.command) or failure.line or 1
  -- Recognizes the minified text of wrappers/function.lua.
  local function_name = match(script.source, "^#![^\n]*\nlocal kw_called .- if %w+=='([%w_]+)'")
  local chunk = function_name and 'user_function:' or 'user_script:'
  local origin = (redis.VALKEY_VERSION_NUM or 0) >= 0x90100 and '' or (function_name or script.sha1) .. ', '
  local message = string.gsub(tostring(failure.err or 'ERR unknown error'), 'user_script:', chunk, 1)
  return { err = message .. ' script: ' .. origin .. 'on @' .. chunk .. line .. '.' }
end
