-- Commands that no single node can run, written in terms of journaled calls.
--
-- A value is copied between slots only if the command itself copies or combines entire values. Handlers run in RESP2.
-- They are created on demand, because most scripts need none of them.

-- `top_level` is true for a client's own command, and false for a call from a script.
local function create_emulator(top_level)
  local handlers = {}
  local resp3 = (top_level and request.resp or hop.resp) == 3
  local WRONGTYPE = { err = 'WRONGTYPE Operation against a key holding the wrong kind of value' }
  local SYNTAX_ERROR = { err = 'ERR syntax error' }

  -- Helpers -------------------------------------------------------------------------------------------------------

  local function check(reply)
    if is_error(reply) then
      error({ reply = reply })
    end
    return reply
  end

  local function check_all(replies)
    for _, reply in ipairs(replies) do
      check(reply)
    end
    return replies
  end

  -- Converts an error that pcall() has caught to a reply.
  local function error_reply(failure)
    if type(failure) == 'table' then
      return failure.reply or failure
    end
    return { err = find(failure, '^%u+ ') and failure or 'ERR ' .. failure }
  end

  local function read(name, key, ...)
    return check(invoke(name, key, nil, false, try, name, key, ...))
  end

  local function write(name, key, ...)
    return check(invoke(name, key, nil, true, try, name, key, ...))
  end

  local function for_each_key(name, keys, writes)
    return check_all(scatter(name, keys, writes, function(key)
      return try(name, key)
    end))
  end

  -- Runs a command on this node, and returns its reply in the caller's protocol.
  local function run_for_caller(args, writes)
    if top_level then
      return { client_reply = run_frame(build_frame(args), writes) }
    end
    redis.setresp(hop.resp)
    local reply = try(unpack(args))
    redis.setresp(2)
    return reply
  end

  local function null(is_array)
    if top_level then
      return is_array and { client_reply = null_array() } or false
    elseif not resp3 then
      return false
    end
  end

  local function slice(list, first, last)
    local part = {}
    for i = first, last or #list do
      part[#part + 1] = list[i]
    end
    return part
  end

  local function concat(list, more)
    for _, value in ipairs(more) do
      list[#list + 1] = value
    end
    return list
  end

  local function sum(numbers)
    local total = 0
    for _, number in ipairs(numbers) do
      total = total + number
    end
    return total
  end

  -- Returns the types of a source and a destination. Whichever shard the command starts on can make progress.
  local function types_of(keys)
    local types = for_each_key('TYPE', keys, false)
    return types[1].ok, types[2].ok
  end

  -- Handlers ------------------------------------------------------------------------------------------------------

  -- Creates groups of handlers, the most frequently used first, until one has the command.
  local function handler_for(command)
    if not handlers[command] then
      --#include emulate_lists
    end
    if not handlers[command] then
      --#include emulate_strings
    end
    if not handlers[command] then
      --#include ../events
      --#include emulate_streams
      --#include emulate_database
      if not handlers[command] then
        --#include emulate_copies
        --#include emulate_sort
        handlers[command] = handlers[command] or run_on_copies
      end
    end
    return handlers[command]
  end

  return function(args, keys, writes)
    local succeeded, reply = pcall(handler_for(lower(args[1])), args, keys, writes)
    if hop.suspended then
      error(SUSPENDED, 0)
    elseif succeeded then
      return reply
    end
    return error_reply(reply)
  end
end

local DATABASE_COMMANDS = ' keys scan dbsize randomkey flushdb flushall '

-- Returns whether a node would reject or misinterpret the command although its keys share a slot.
local function needs_emulation(args, spec)
  local name = lower(args[1])
  if name == 'sort' or name == 'sort_ro' then
    for i = 3, #args - 1 do
      local word = lower(args[i])
      if word == 'get' or word == 'by' and find(args[i + 1], '*', 1, true) then
        return true
      end
    end
    return false
  end
  local arity = find(DATABASE_COMMANDS, ' ' .. name .. ' ', 1, true) and tonumber(match(spec, '^%a (%S+)'))
  return arity and (#args == arity or arity < 0 and #args >= -arity)
end
