-- Returns the script's uncaught error, `result`, as the server reports it.

local failure = type(result) == 'table' and result or { err = result }
-- Recognizes the minified text of wrappers/function.lua, after any preambles.
local function_name = match(script.source, "^#![^\n]*\n[^\n]-local kw_called .- if %w+=='([%w_]+)'")
local chunk = function_name and 'user_function:' or 'user_script:'
local origin = (redis.VALKEY_VERSION_NUM or 0) >= 0x90100 and '' or (function_name or script.sha1) .. ', '
message = string.gsub(tostring(failure.err or 'ERR unknown error'), 'user_script:', chunk, 1)
return { err = message .. ' script: ' .. origin .. 'on @' .. chunk .. (failure.line or 1) .. '.' }
