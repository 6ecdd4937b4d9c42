#!lua name=PROXY_LIBRARY
-- Runs the hops of long scripts, as hop.lua does for the others. It keeps a suspended script as a coroutine, so that the
-- script's next hop on this node need not replay the journal (module/txn/hop/coroutine.c). Only a function can keep
-- anything between calls.
--
-- The arguments and the result are those of hop.lua. A hop runs one script, and the action `run` has four more fields:
-- the transaction's ID, the stamp of the run to continue or '', the stamp of this run, and the time in milliseconds. The
-- module is then told whether the coroutine was 'kept', 'missing' or 'dropped'.
--
-- With a transaction's ID as its only argument, the function frees that transaction's coroutine.
-- luacheck: ignore 43.

-- A coordinator that dies may never free its coroutines, so they are dropped after two periods without a hop.
local PERIOD_MS = 30000
local recent, older, period_start_ms = {}, {}, 0 -- the runs by transaction ID

local function take_run(id)
  local run = recent[id] or older[id]
  recent[id], older[id] = nil, nil
  return run
end

local function drop_idle_runs(now_ms)
  local age_ms = math.abs(now_ms - period_start_ms)
  if age_ms >= PERIOD_MS then
    recent, older, period_start_ms = {}, age_ms < 2 * PERIOD_MS and recent or {}, now_ms
  end
end

-- Returns a run of the script that has not started yet. It has no `thread`, but a `result`, if it does not compile.
local function create_run(script, keys, args)
  local run = { script = script, modes = {} }
  local main, message
  --#include yielding_api
  --#include name_of
  --#include seeded_math
  --#include globals
  if main then
    run.thread = coroutine.create(main)
  else
    run.result = { err = 'ERR Error compiling script (new function): ' .. message }
  end
  return run
end

-- A coroutine has no message handler, so only the error itself and redis.call() can tell the line.
local function describe_error(run, result)
  local script = run.script
  local message
  local line = result == run.failure and run.failed_line or type(result) == 'string' and string.match(result, '^user_script:(%d+):')
  result = type(result) == 'table' and result or { err = 'ERR ' .. tostring(result) }
  result.line = line or nil
  local match = string.match
  --#include errors
end

-- Returns true if the script has yielded at a call that must wait. Otherwise, sets `run.result` if it has ended.
local function continue_run(run)
  if not run.thread then
    return false
  end
  for name, value in pairs(run.modes) do
    redis[name](value)
  end
  run.is_suspended = false
  local succeeded, result = coroutine.resume(run.thread)
  if run.is_suspended then
    return succeeded -- it cannot yield inside a callback of C code, so its next hop here replays it
  elseif succeeded and coroutine.status(run.thread) ~= 'dead' then
    succeeded, result = false, 'attempt to yield across metamethod/C-call boundary'
  end
  if succeeded then
    run.result = result
  else
    run.result = describe_error(run, result)
  end
  return false
end

-- Takes the action `run`. Adds the script's result to `results`, and returns the report for the module.
local function run_script(action, results)
  local id, previous, stamp, now_ms = unpack(action, 7)
  local run = take_run(id)
  drop_idle_runs(now_ms)
  results[2] = {}
  if previous == '' then
    run = create_run({ sha1 = action[3], source = action[4] }, action[5], action[6])
  elseif not run or run.stamp ~= previous then
    return 'missing'
  end

  local has_yielded = continue_run(run)
  if tonumber(run.modes.setresp) == 3 then
    results.in_resp3 = { [2] = true }
    redis.setresp(2)
  end
  if has_yielded then
    run.stamp, recent[id] = stamp, run
    return 'kept'
  end
  results[2] = { run.result }
  return 'dropped'
end

local function hop(_, argv)
  if #argv == 1 then
    return take_run(argv[1]) ~= nil
  end
  local command, results = argv[2], { false }
  local reply = redis.pcall(command, argv[1] .. table.concat(argv, '', 3))
  while reply[1] do
    local action, secret = reply[1], reply[2]
    if action == 'store' then
      reply = redis.pcall('KW.STEP', secret, cmsgpack.pack(results), '', '')
    elseif action == 'stored' then
      results = cmsgpack.unpack(reply[3])
      reply = redis.pcall(command, secret)
    else
      reply = redis.pcall(command, secret, run_script(reply, results))
    end
  end
  if reply.err then
    return reply
  elseif results.in_resp3 then
    --#include booleans
  end
  results[1] = reply
  return results
end

redis.register_function({ function_name = 'PROXY_FUNCTION', callback = hop, flags = { 'allow-cross-slot-keys', 'allow-oom' } })
