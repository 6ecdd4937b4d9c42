#!lua name=keyway
-- Keyway's library of functions: the files of lua/library/ in one text, by their names, so that this one is the first.
-- docs/develop/functions.md is for those who call it.
--
-- Rules for each function: it touches only the keys that it is given, so that it runs wherever their slot is; time comes
-- from the server; what is kept for a while has an expiry. A node replicates the writes, not the call, so a replica does
-- not need the same clock.

-- Every whole number up to here is exact in Lua, in JavaScript and as the score of a sorted set.
local MOST = 2 ^ 53 - 1

local usages = {}

local function refuse(why)
  return redis.error_reply('ERR ' .. why)
end

-- "window_ms:1 [cost:0]" as a list of parameters, and how many of them are needed. A number is the least that the argument
-- may be, "any" stands for any whole number; an argument without either is a text. "..." takes all that follows.
local function parse(spec)
  local params, needed = {}, 0
  for word in spec:gmatch('%S+') do
    local name, least = word:match('([%w_.]+):?(%w*)')
    if name == '...' then
      params.rest = true
    else
      params[#params + 1] = { name = name, least = least == 'any' and -MOST or tonumber(least) }
      if word:sub(1, 1) ~= '[' then needed = #params end
    end
  end
  return params, needed
end

local function number(text, least)
  local value = text:match('^%-?%d+$') and tonumber(text)
  return value and value >= least and value <= MOST and value or nil
end

-- Registers a function. `keys` names its keys, `args` the arguments (see parse); both are checked before `run` is called with
-- the list of keys and the arguments, numbers as such. `flag` is one of Redis's function flags.
local function define(name, keys, args, run, flag)
  local params, needed -- taken apart at the first call: while a library is loaded it has no functions but redis's own
  local _, key_count = keys:gsub('%S+', '')
  local usage = ('FCALL %s %d %s %s'):format(name, key_count, keys, (args:gsub(':%w+', ''))):gsub('%s+$', '')
  usages[#usages + 1] = usage

  local function call(given_keys, given)
    if not params then params, needed = parse(args) end
    if #given_keys ~= key_count or #given < needed or #given > #params and not params.rest then
      return refuse('Wrong number of keys or arguments. Usage: ' .. usage)
    end
    for i, param in ipairs(params) do
      if param.least and given[i] then
        local value = number(given[i], param.least)
        if not value then
          return refuse(("Argument '%s' must be an integer from %.0f to %.0f. Usage: %s"):format(param.name, param.least, MOST, usage))
        end
        given[i] = value
      end
    end
    return run(given_keys, unpack(given, 1, math.max(#given, #params)))
  end

  redis.register_function({ function_name = name, callback = call, flags = { flag } })
end

local function now_ms()
  local time = redis.call('TIME')
  return time[1] * 1000 + math.floor(time[2] / 1000)
end

define('kw_help', '', '', function()
  return usages
end, 'no-writes')
