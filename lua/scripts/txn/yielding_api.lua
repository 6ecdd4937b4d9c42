-- What globals.lua needs for a script that runs as a coroutine. A call that must wait yields, and is repeated when the
-- coroutine is resumed. `run.is_suspended` tells such a yield, or its failure, from those of the script.

local function try(...)
  local reply = redis.pcall(...)
  while type(reply) == 'table' and reply.err == 'KWSTOP The script continues on another shard' do
    run.is_suspended = true
    coroutine.yield()
    reply = redis.pcall(...)
  end
  return reply
end

local function echo(...)
  local reply = try(...)
  if type(reply) == 'table' and reply.err then
    run.failure, run.failed_line = reply, string.match(select(2, pcall(error, '', 3)), ':(%d+): $')
    error(reply)
  end
  return reply
end

-- Takes the results of coroutine.resume(thread), and passes a suspension on to the enclosing coroutine.
local function relay(thread, succeeded, ...)
  if not run.is_suspended then
    return succeeded, ...
  elseif not succeeded then
    error((...), 0)
  end
  coroutine.yield()
  return relay(thread, coroutine.resume(thread))
end

local function raise_failure(succeeded, ...)
  if not succeeded then
    error((...), 0)
  end
  return ...
end

local guarded_coroutines = {}

function guarded_coroutines.resume(thread, ...)
  return relay(thread, coroutine.resume(thread, ...))
end

function guarded_coroutines.wrap(body)
  local thread = coroutine.create(body)
  return function(...)
    return raise_failure(relay(thread, coroutine.resume(thread, ...)))
  end
end

-- Lua 5.1 cannot yield across pcall(), so a nested coroutine catches the errors. These are such coroutines, each with the
-- one that the script believes to be in, or false.
local hidden_threads = setmetatable({}, { __mode = 'k' })

function guarded_coroutines.running()
  local thread = coroutine.running()
  if hidden_threads[thread] ~= nil then
    return hidden_threads[thread] or nil
  end
  return thread ~= run.thread and thread or nil
end

local function reject_yield(thread, ...)
  if coroutine.status(thread) ~= 'dead' then
    return false, 'attempt to yield across metamethod/C-call boundary'
  end
  return ...
end

local function protect(callee, ...)
  local thread = coroutine.create(function(...)
    return raise_failure(true, callee(...))
  end)
  hidden_threads[thread] = guarded_coroutines.running() or false
  return reject_yield(thread, relay(thread, coroutine.resume(thread, ...)))
end

-- The server's pcall() replaces an error table with its text.
local function flatten(succeeded, ...)
  local failure = ...
  if not succeeded and type(failure) == 'table' and type(failure.err) == 'string' then
    return false, failure.err
  end
  return succeeded, ...
end

local function guarded_pcall(callee, ...)
  local text, level = ...
  if callee == error and type(level) == 'number' and level > 1 then
    return pcall(error, text, level + 1) -- skips this function
  elseif type(callee) ~= 'function' and type(callee) ~= 'table' or callee == error then
    return pcall(callee, ...)
  end
  return flatten(protect(callee, ...))
end

local function guarded_xpcall(callee, handler)
  return (function(succeeded, ...)
    if succeeded then
      return true, ...
    end
    local is_handled, result = protect(handler, (...))
    if not is_handled then
      result = 'error in error handling'
    end
    return false, result
  end)(protect(callee))
end

-- These modes end with the function's call, so each hop sets them again.
local function remember_mode(name)
  return function(...)
    redis[name](...)
    run.modes[name] = ...
  end
end

--#include read_only_view

local api = read_only_view({
  call = echo,
  pcall = try,
  setresp = remember_mode('setresp'),
  set_repl = remember_mode('set_repl'),
  -- A function lacks these.
  replicate_commands = function()
    return true
  end,
  breakpoint = function()
    return false
  end,
  debug = function() end,
}, redis)
