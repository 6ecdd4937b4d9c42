-- The `redis.*` functions and the other globals that a cross-slot script sees, unless it can use the server's own. Sets
-- `main` to a function that runs the script, or `message` to the compiler's error.
--
-- The module fails every call of a suspended script. One that caught these errors could loop forever, so level 1 replaces
-- the functions that catch them. Level 2 also journals random numbers and measurements, and covers the other ways to reach the globals.

local function is_suspension(failure)
  failure = type(failure) == 'table' and failure.err or failure
  return type(failure) == 'string' and string.find(failure, 'KWSTOP The script continues on another shard', 1, true)
end

local function rethrow_suspension(succeeded, ...)
  if not succeeded and is_suspension((...)) then
    error(..., 0)
  end
  return succeeded, ...
end

local function guarded_pcall(callee, ...)
  local text, level = ...
  if callee == error and type(level) == 'number' and level > 1 then
    return pcall(error, text, level + 1) -- skips this function
  end
  return rethrow_suspension(pcall(callee, ...))
end

local function guarded_xpcall(callee, handler)
  return rethrow_suspension(xpcall(callee, function(failure)
    return is_suspension(failure) and failure or handler(failure)
  end))
end

--#include read_only_view

local api = read_only_view({
  call = redis.call,
  setresp = function(...)
    redis.setresp(...)
    uses_resp3 = tonumber((...)) == 3
  end,
  pcall = function(...)
    local reply = try(...)
    if type(reply) == 'table' and reply.err and is_suspension(reply) then
      error(reply)
    end
    return reply
  end,
}, redis)

if script.guards == 1 then
  main = function()
    return script.main(api, api, keys, args, guarded_pcall, guarded_xpcall, math, name_of)
  end
else
  local guarded_coroutines = {
    resume = function(...)
      return rethrow_suspension(coroutine.resume(...))
    end,
  }
  --#include globals
end
