-- Finds the keys of a command.
--
-- A key spec is a string. "r" and "w" describe a command that reads or writes the one key after its name. Otherwise,
-- the letter is followed by the arity and then either "movable", or the first key, the last key and the step. A
-- command with subcommands has the spec "container". The proxy supplies the specs of the commands that an embedded
-- script mentions, and the server supplies the rest.

local specs = EMBEDDED.specs

local function query_spec(name)
  local info = try('COMMAND', 'INFO', name)[1]
  if not info then
    return false
  elseif info[10] and info[10][1] then
    return 'container'
  end
  local flags = {}
  for _, flag in ipairs(info[3]) do
    flags[flag.ok] = true
  end
  local access = (flags.write or find(name, '^s?publish$')) and 'w' or 'r'
  if flags.movablekeys then
    return format('%s %d movable', access, info[2])
  elseif info[4] == 1 and info[5] == 1 then
    return access
  end
  return format('%s %d %d %d %d', access, info[2], info[4], info[5], info[6])
end

-- Returns the command's spec, or false if the server does not know it. `args` must be strings.
local function spec_of(args)
  local name = args[1]
  if specs[name] == nil then
    specs[name] = query_spec(lower(name))
  end
  if specs[name] ~= 'container' or not args[2] then
    return specs[name]
  end
  name = name .. '|' .. args[2]
  if specs[name] == nil then
    specs[name] = query_spec(lower(name))
  end
  return specs[name]
end

local function query_keys(args)
  if #args <= MAX_UNPACK or not module_loaded then
    local keys = try('COMMAND', 'GETKEYS', unpack(args))
    return keys.err and {} or keys
  end
  local query = { 'COMMAND', 'GETKEYS' }
  for i, arg in ipairs(args) do
    query[i + 2] = arg
  end
  local reply = call('KW.CALL_RO', 2, build_frame(query))
  return sub(reply, 1, 1) == '*' and parse_frame(reply) or {}
end

-- Returns the list of the command's keys. It is empty if the arguments are invalid, and the server then rejects the
-- command without looking at any slot.
local function keys_of(spec, args)
  if #spec == 1 then
    return { args[2] }
  end
  local arity, first, last, step = match(spec, '^%a (%S+) (%S+) ?(%S*) ?(%S*)')
  arity, first, last = tonumber(arity), tonumber(first), tonumber(last)
  if not arity or (arity > 0 and #args ~= arity) or #args < -arity or first == 0 then
    return {}
  elseif not first then
    return query_keys(args)
  end
  local keys = {}
  for i = first, last < 0 and #args + last or last, tonumber(step) do
    keys[#keys + 1] = args[i + 1]
  end
  return keys
end

local function share_slot(keys)
  for i = 2, #keys do
    if slot_of(keys[i]) ~= slot_of(keys[1]) then
      return false
    end
  end
  return true
end
