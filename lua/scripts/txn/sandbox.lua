-- Runs a user's script with a `redis` table whose calls go through the journal.

local function declare(keys)
  for i = 1, #keys do
    declared[keys[i]] = true
  end
  return keys
end

-- Calls -----------------------------------------------------------------------------------------------------------

local commands

local function load_commands()
  --#include commands
  commands = {
    dispatch = dispatch_slowly,
    run_emulated_frame = run_emulated_frame,
    run_single_slot_frames = run_single_slot_frames,
  }
  return commands
end

local function dispatch(...)
  local name, key = ...
  local spec = EMBEDDED.specs[name]
  local writes = spec == 'w'
  if (spec == 'r' or writes and not hop.read_only) and (availability[key] or type(key) == 'string' and not is_internal(key)) then
    local done, reply = attempt(name, key, nil, writes, try, ...)
    if not done then
      suspend()
    end
    return reply
  end
  redis.setresp(2)
  local reply = (commands or load_commands()).dispatch(...)
  redis.setresp(hop.resp)
  return reply
end

-- Globals ---------------------------------------------------------------------------------------------------------

local function reject_assignment()
  local _, location = pcall(error, '', 3)
  error({ err = 'ERR ' .. location .. 'Attempt to modify a readonly table', caller_line = match(location, ':(%d+):') })
end

local function read_only_view(overrides, original)
  local fields = setmetatable(overrides, { __index = original })
  return setmetatable({}, { __index = fields, __newindex = reject_assignment, __metatable = false })
end

local function create_redis_table()
  local api = { pcall = dispatch }

  function api.call(...)
    local reply = dispatch(...)
    if type(reply) == 'table' and reply.err then
      local _, location = pcall(error, '', 3)
      error({ err = reply.err, caller_line = match(location, ':(%d+):'), command = ... or '' })
    end
    return reply
  end

  function api.setresp(...)
    redis.setresp(...)
    hop.resp, hop.emulate = tonumber((...)), nil
  end

  return read_only_view(api, redis)
end

-- Scripts ---------------------------------------------------------------------------------------------------------

-- The message handler for a script. Adds the line of the innermost Lua function to the error.
local function locate_error(failure)
  if hop.suspended then
    return failure
  end
  local _, location = pcall(error, '', 3)
  if location == '' then
    _, location = pcall(error, '', 4)
  end
  failure = type(failure) == 'table' and failure or { err = 'ERR ' .. tostring(failure) }
  failure.line = match(location, ':(%d+): $')
  return failure
end

-- Runs a script from its beginning, and returns its result. That is meaningless if hop.suspended is set afterward.
local function run_script(script, keys, args, read_only)
  local api = create_redis_table()
  local main, message
  if script.main and not script.needs_guards then
    main = function()
      return script.main(api, api, keys, args, nil, nil, math)
    end
  else
    --#include guards
    main, message = guard_script(script, api, keys, args)
  end
  if not main then
    return { err = 'ERR Error compiling script (new function): ' .. message }
  end
  if match(script.source, '^#![^\n]*allow%-oom') and not read_only and not hop.watched then
    start_writing(request.entry_slot)
  end
  hop.read_only, hop.resp, hop.emulate = read_only, 2, nil
  local succeeded, result = xpcall(main, locate_error)
  hop.read_only = false
  redis.setresp(2)
  redis.set_repl(redis.REPL_ALL)
  if succeeded or hop.suspended then
    return succeeded and result
  end
  --#include errors
  return script_error(type(result) == 'table' and result or { err = result }, script)
end
