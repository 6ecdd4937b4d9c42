-- Asks the node for the keys of a command that the script's text does not name, or that has no fixed key positions.

-- Returns the spec of a command, given in lowercase.
local function look_up_spec(name)
  local special_specs = PROXY_SPECIAL_SPECS
  local _, last = special_specs:find(';' .. name .. '=', 1, true)
  if last then
    return special_specs:match('^[^;]*', last + 1)
  elseif name:find('^kw%.') then
    return 'hidden'
  end
  local info = try('COMMAND', 'INFO', name)[1]
  if not info then
    return false
  end
  -- After redis.setresp(3), the flags and subcommands are sets.
  local movable = next(info[10].set or info[10])
  for key, value in pairs(info[3].set or info[3]) do
    movable = movable or (value == true and key or value).ok == 'movablekeys'
  end
  if movable then
    return 'ask'
  elseif info[4] == 1 and info[5] == 1 then
    return true
  end
  return info[4] > 0 and (' r%d,%d,%d'):format(info[4] + 1, info[5] < 0 and info[5] or info[5] + 1, info[6])
end

-- Keyway's module is not for clients.
function handlers.hidden()
  return try('')
end

-- COMMAND GETKEYS returns names, not positions. If a value is equal to a key, each candidate is tested by changing it.
-- If the node finds no keys, the command has none or is invalid.
function handlers.ask(args)
  local function get_keys()
    local counts = {}
    for _, key in ipairs(try('COMMAND', 'GETKEYS', unpack(args, 1, args.n))) do
      counts[key] = (counts[key] or 0) + 1
    end
    return counts
  end

  local key_counts, counts, positions = get_keys(), {}, {}
  for i = 2, args.n do
    args[i] = type(args[i]) == 'number' and try('ECHO', args[i]) or args[i]
    if key_counts[args[i]] then
      counts[args[i]] = (counts[args[i]] or 0) + 1
    end
  end
  for i = 2, args.n do
    local name = args[i]
    local is_key = key_counts[name]
    if is_key and counts[name] > is_key then
      local probe = '?' .. name
      args[i] = probe
      is_key = (get_keys()[probe] or 0) > (key_counts[probe] or 0)
      args[i] = name
    end
    positions[#positions + 1] = is_key and i or nil
  end
  for _, i in ipairs(positions) do
    args[i] = to_stored(args[i])
  end
  return run(args)
end
