-- Every integer up to this one is exact in Lua, in JavaScript, and as the score of a sorted set.
local MAX_INTEGER = 2 ^ 53 - 1

local usages = {}

local function error_reply(message)
  return redis.error_reply('ERR ' .. message)
end

-- Parses a spec such as "window_ms:1 [cost:0]". Returns the list of parameters and the number of required ones.
-- A number after the colon is the argument's minimum, and "any" allows any integer. Other arguments are strings.
-- "..." accepts any further arguments.
local function parse_spec(spec)
  local params, required = {}, 0
  for word in spec:gmatch('%S+') do
    local name, minimum = word:match('([%w_.]+):?(%w*)')
    if name == '...' then
      params.is_variadic = true
    else
      params[#params + 1] = { name = name, minimum = minimum == 'any' and -MAX_INTEGER or tonumber(minimum) }
      if word:sub(1, 1) ~= '[' then
        required = #params
      end
    end
  end
  return params, required
end

local function parse_integer(text, minimum)
  local value = text:match('^%-?%d+$') and tonumber(text)
  return value and value >= minimum and value <= MAX_INTEGER and value or nil
end

-- Registers a function. `key_names` names its keys, and `spec` describes its arguments (see parse_spec). Each call is
-- validated before `run` gets the list of keys and the arguments, with integers converted to numbers. `flag` is an optional
-- Redis function flag.
local function define(name, key_names, spec, run, flag)
  -- The spec is parsed on the first call, because global functions are unavailable while the library is being loaded.
  local params, required
  local _, key_count = key_names:gsub('%S+', '')
  local usage = ('FCALL %s %d %s %s'):format(name, key_count, key_names, (spec:gsub(':%w+', ''))):gsub('%s+$', '')
  usages[#usages + 1] = usage

  local function call(given_keys, args)
    if not params then
      params, required = parse_spec(spec)
    end
    if #given_keys ~= key_count or #args < required or #args > #params and not params.is_variadic then
      return error_reply('Wrong number of keys or arguments. Usage: ' .. usage)
    end
    for i, param in ipairs(params) do
      if param.minimum and args[i] then
        local value = parse_integer(args[i], param.minimum)
        if not value then
          return error_reply(("Argument '%s' must be an integer from %.0f to %.0f. Usage: %s")
            :format(param.name, param.minimum, MAX_INTEGER, usage))
        end
        args[i] = value
      end
    end
    return run(given_keys, unpack(args, 1, math.max(#args, #params)))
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
