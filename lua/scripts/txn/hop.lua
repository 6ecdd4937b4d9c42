-- Runs the client's scripts for a hop of a cross-slot transaction. The module does the rest (module/txn/program/), and gets
-- each of their calls through its command filter. It cannot run a script itself, because the server would then keep
-- serving the connection that is waiting for the step.
--
-- ARGV is the request and the name of the module's command. That returns the step's reply, or an array with an action and
-- the secret that resumes the step:
--
--   run      Run a script. Its digest, text, keys and arguments follow.
--   store    Supply what the transaction record needs.
--   stored   The hop has run before. Its scripts' results follow.
--
-- The result is an array of the step's reply and, for each script that ran, an array with its result.
--
-- A request that is too long for one argument continues after the command's name.
--
-- A forwarded script has one declared key, and the client's call follows in ARGV. Its result is the script's own, or an
-- error that makes the proxy start a coordinator.
-- luacheck: ignore 211 43.

-- This must be the first line of code, because embedded.lua replaces it.
local EMBEDDED = {}

local try, type, match = redis.pcall, type, string.match

-- The message handler for a script. Adds the line of the innermost Lua function to the error.
local function locate_error(failure)
  if type(failure) == 'table' and failure.err == 'KWSTOP The script continues on another shard' then
    return nil
  end
  local _, location = pcall(error, '', 3)
  if location == '' then
    _, location = pcall(error, '', 4)
  end
  failure = type(failure) == 'table' and failure or { err = 'ERR ' .. tostring(failure) }
  failure.line = match(location, ':(%d+): $')
  return failure
end

local reply

-- The server creates the functions below on every call, which takes as long as a short script. Most forwarded scripts need
-- none of them, because a forwarded script runs only once and is never stored.
if KEYS[1] and EMBEDDED.guards == 0 and #ARGV < 1000 then
  reply = try(ARGV[2], ARGV[1])
  if reply[1] then
    local succeeded, result = xpcall(function()
      local last_key = 5 + ARGV[5]
      local keys, args = { unpack(ARGV, 6, last_key) }, { unpack(ARGV, last_key + 1) }
      return EMBEDDED.main(redis, redis, keys, args, nil, nil, math, tostring)
    end, locate_error)
    reply = try(ARGV[2], reply[2])
    if reply.err then
      return reply
    elseif succeeded or not result then
      return result
    end
    local script, message = EMBEDDED
    --#include errors
  end
end

local uses_resp3 -- by the choice of the script that has run last

-- Runs a script from its beginning, and returns its result. That is meaningless if the script was suspended.
local function run_script(script, keys, args)
  local main, message
  local echo = redis.call
  --#include name_of
  if script.guards == 0 then
    main = function()
      return script.main(redis, redis, keys, args, nil, nil, math, name_of)
    end
  else
    --#include redis_api
  end
  if not main then
    return { err = 'ERR Error compiling script (new function): ' .. message }
  end
  local succeeded, result = xpcall(main, locate_error)
  if succeeded or not result then
    return result
  end
  --#include errors
end

-- A constructor sizes its table once, but unpack() cannot return more than a few thousand values.
local function copy_arguments(first, last)
  local copy = { unpack(ARGV, first, last < first + 1000 and last or first + 1000) }
  for i = first + #copy, last do
    copy[i - first + 1] = ARGV[i]
  end
  return copy
end

if ARGV[3] and not KEYS[1] then
  ARGV[1] = ARGV[1] .. table.concat(ARGV, '', 3) -- luacheck: ignore 122
  for i = #ARGV, 3, -1 do
    ARGV[i] = nil -- luacheck: ignore 122
  end
end
local results = { false }
reply = reply or try(ARGV[2], ARGV[1])
while reply[1] do
  local action, secret = reply[1], reply[2]
  if action == 'store' then
    reply = try('KW.STEP', secret, cmsgpack.pack(results), EMBEDDED.source or '')
  else
    if action == 'stored' then
      results = cmsgpack.unpack(reply[3])
    elseif KEYS[1] then
      local last_key = 5 + ARGV[5]
      results[2] = { run_script(EMBEDDED, copy_arguments(6, last_key), copy_arguments(last_key + 1, #ARGV)) }
    else
      local script = reply[3] == EMBEDDED.sha1 and EMBEDDED or { sha1 = reply[3], source = reply[4] }
      results[#results + 1] = { run_script(script, reply[5], reply[6]) }
      if uses_resp3 then
        results.in_resp3 = results.in_resp3 or {}
        results.in_resp3[#results] = true
        uses_resp3 = false
        redis.setresp(2)
      end
    end
    reply = try(ARGV[2], secret)
  end
end

if reply.err then
  local is_unknown = match(reply.err, '^ERR Unknown .*command') -- the server does not name it
  return is_unknown and { err = "ERR unknown command 'KW.HOP'" } or reply
elseif KEYS[1] then
  return results[2][1]
elseif results.in_resp3 then
  --#include booleans
end
results[1] = reply
return results
