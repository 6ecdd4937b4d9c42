-- Handlers for commands that copy or combine entire values.

local function restore(...)
  local reply = try('RESTORE', ...)
  return is_error(reply) and find(reply.err, 'payload version', 1, true) and {
    err = 'ERR Cannot copy a value between shards whose DUMP formats differ. The command changed nothing. '
      .. 'Upgrade all shards to the same server version.',
  } or reply
end

-- Calls action(name_for), where name_for(payload) returns a temporary key in the slot that holds the DUMP payload.
-- The temporary keys are replicated only if a replicated command uses them.
local function with_temporary_keys(slot, replicated, action)
  local names = {}
  local function name_for(payload)
    names[#names + 1] = slot .. 'tmp:' .. #names + 1
    if payload then
      check(restore(names[#names], 0, payload, 'REPLACE'))
    end
    return names[#names]
  end
  require_writing(slot)
  redis.set_repl(replicated and redis.REPL_ALL or redis.REPL_NONE)
  local succeeded, reply = pcall(action, name_for)
  for _, name in ipairs(names) do
    call('UNLINK', name)
  end
  redis.set_repl(redis.REPL_ALL)
  if succeeded then
    return reply
  end
  return error_reply(reply)
end

local function size_of(key)
  return call('MEMORY', 'USAGE', key) or 0
end

-- Returns the value as a DUMP payload, or false if the key does not exist.
local function dump(key, name)
  local size = size_of(key)
  if size > tonumber(request.max_bytes) then
    return {
      err = format("CROSSSLOT This command would copy %d bytes of '%s' to another slot, which exceeds "
        .. "'cross-slot-max-bytes'. Give the keys a common hash tag.", size, type(name) == 'string' and name or key),
    }
  end
  return call('DUMP', key)
end

-- Returns the expiry time as a string, because a Lua number has only 53 bits.
local function expiry_of(key)
  if module_loaded then
    return match(call('KW.CALL_RO', 2, build_frame({ 'PEXPIRETIME', key })), '%-?%d+')
  end
  local expiry = call('PEXPIRETIME', key)
  return expiry < 2 ^ 63 and format('%.0f', expiry) or '9223372036854775807'
end

-- Returns the DUMP payload and the expiry time, or false if the key does not exist.
local function read_value(source)
  return check(invoke('DUMP', source, nil, false, function()
    local payload = dump(source)
    return is_error(payload) and payload or payload and { payload, expiry_of(source) }
  end))
end

local function copy_value(source, destination, finish)
  local value = read_value(source)
  return value and check(invoke('RESTORE', destination, nil, true, with_temporary_keys, slot_of(destination), true,
    function(name_for)
      local copy, expiry, soon = name_for(value[1]), value[2], now_ms() + 1
      if expiry ~= '-1' then
        call('PEXPIREAT', copy, tonumber(expiry) > soon and expiry or format('%.0f', soon))
      end
      return finish(copy)
    end))
end

-- Only MOVE renames a key into another database. The markers give its notifications their proper names.
local function move(source, destination)
  local value = read_value(source)
  if not value then
    return 0
  end
  check(invoke('RESTORE', destination, nil, true, with_marker, 'as move_to', function()
    return restore(destination, value[2] == '-1' and 0 or value[2], value[1], 'ABSTTL')
  end))
  check(invoke('UNLINK', source, nil, true, with_marker, 'as move_from', function()
    return try('UNLINK', source)
  end))
  return 1
end

-- The source is removed last, because RESTORE fails if the destination runs an older server version.
function handlers.rename(args, keys)
  local only_if_new = lower(args[1]) == 'renamenx'
  local source, destination = types_of(keys)
  check(source == 'none' and { err = 'ERR no such key' })
  if only_if_new and destination ~= 'none' then
    return 0
  elseif only_if_new and database_of(keys[1]) ~= database_of(keys[2]) then
    return move(keys[1], keys[2])
  end
  copy_value(keys[1], keys[2], function(copy)
    return try('RENAME', copy, keys[2])
  end)
  check(invoke('RENAME', keys[1], nil, true, with_temporary_keys, slot_of(keys[1]), true, function(name_for)
    return try('RENAME', keys[1], name_for())
  end))
  return only_if_new and 1 or { ok = 'OK' }
end
handlers.renamenx = handlers.rename

function handlers.copy(args, keys)
  local replace, i = false, 4
  while args[i] do
    local word = lower(args[i])
    check(word ~= 'replace' and not (word == 'db' and args[i + 1] == '0') and SYNTAX_ERROR)
    replace, i = replace or word == 'replace', i + (word == 'db' and 2 or 1)
  end
  local source, destination = types_of(keys)
  if source == 'none' or destination ~= 'none' and not replace then
    return 0
  end
  return copy_value(keys[1], keys[2], function(copy)
    return try('COPY', copy, keys[2], 'REPLACE')
  end)
end

-- Returns the positions of the keys in `args`. Another argument can have the same text as a key.
local function key_positions(args, keys)
  local surplus, positions = {}, {}
  for _, key in ipairs(keys) do
    surplus[key] = (surplus[key] or 0) - 1
  end
  for i = 2, #args do
    surplus[args[i]] = surplus[args[i]] and surplus[args[i]] + 1
  end
  for i = 2, #args do
    local text = args[i]
    local is_key = surplus[text] == 0
    if surplus[text] and not is_key then
      args[i] = 'keyway:{marker}'
      for _, key in ipairs(query_keys(args)) do
        is_key = is_key or key == args[i]
      end
      args[i] = text
    end
    positions[#positions + 1] = is_key and i or nil
  end
  return positions
end

-- Every command that takes an unlimited number of inputs has its destination first.
local function written_keys(args)
  if #args > MAX_UNPACK then
    return { query_keys(args)[1] }
  end
  local keys = {}
  for _, entry in ipairs(try('COMMAND', 'GETKEYSANDFLAGS', unpack(args))) do
    keys[#keys + 1] = entry[2][1].ok ~= 'RO' and entry[1] or nil
  end
  return keys
end

-- For a command that stores part of one sorted set: computes the result next to the source, and copies only that.
local function store_range(args, keys)
  local destination = written_keys(args)[1]
  local source = keys[1] == destination and keys[2] or keys[1]
  local payload = check(invoke(args[1], source, nil, false, with_temporary_keys, slot_of(source), false, function(name_for)
    local result, local_args = name_for(), slice(args, 1)
    for _, i in ipairs(key_positions(args, keys)) do
      local_args[i] = args[i] == source and source or result
    end
    check(try(unpack(local_args)))
    return dump(result, destination)
  end))
  return invoke('ZRANGESTORE', destination, nil, true, with_temporary_keys, slot_of(destination), true, function(name_for)
    return try('ZRANGESTORE', destination, name_for(payload), 0, -1)
  end)
end
handlers.zrangestore, handlers.geosearchstore = store_range, store_range
handlers.georadius, handlers.georadiusbymember = store_range, store_range

-- Returns the index of the input that bounds the result of an intersection or a difference, if the command is one.
local function bounding_input(name, inputs, sizes)
  if find(name, '^[sz]diff') then
    return 1
  elseif find(name, '^[sz]inter') then
    local smallest = 1
    for i = 2, #inputs do
      smallest = sizes[i] < sizes[smallest] and i or smallest
    end
    return smallest
  end
end

-- Returns a DUMP payload with only those members of `key` that are also in the payload `bound`.
local function dump_intersection(name, key, bound)
  return with_temporary_keys(slot_of(key), false, function(name_for)
    local result = name_for()
    if sub(name, 1, 1) == 's' then
      check(try('SINTERSTORE', result, key, name_for(bound)))
    else
      check(try('ZINTERSTORE', result, 2, key, name_for(bound), 'WEIGHTS', 1, 0))
    end
    return dump(result, key)
  end)
end

-- Returns a table from each input outside `slot` to its DUMP payload.
local function fetch_inputs(name, inputs, sizes, slot)
  local bound = bounding_input(name, inputs, sizes)
  local remote, is_large, any_large = {}, {}, false
  for i, key in ipairs(inputs) do
    if slot_of(key) ~= slot then
      remote[#remote + 1] = key
      is_large[key] = bound and sizes[i] > 4 * sizes[bound] + 4096
      any_large = any_large or is_large[key]
    end
  end
  local bound_payload = any_large and check(invoke('DUMP', inputs[bound], nil, false, dump, inputs[bound]))
  local payloads = {}
  for i, payload in ipairs(check_all(scatter('DUMP', remote, false, function(key)
    if is_large[key] then
      return dump_intersection(name, key, bound_payload)
    end
    return dump(key)
  end))) do
    payloads[remote[i]] = payload
  end
  return payloads
end

-- Any other command runs in one slot, on temporary copies of the inputs from the other slots. That slot is the
-- destination's. Without a destination, it is the slot of the bounding input or else of the largest one.
local function run_on_copies(args, keys, writes)
  local name, outputs = lower(args[1]), writes and written_keys(args) or {}
  if not share_slot(outputs) then
    return { err = "CROSSSLOT Cannot run '" .. name .. "' across slots, because it writes to several keys." }
  end
  local inputs = slice(keys, find(name, 'store$') and 2 or 1)
  local sizes = scatter('MEMORY', inputs, false, size_of)
  check_all(sizes)
  local anchor = bounding_input(name, inputs, sizes) or 1
  for i = 2, bounding_input(name, inputs, sizes) and 1 or #inputs do
    anchor = sizes[i] > sizes[anchor] and i or anchor
  end
  local anchor_key = outputs[1] or inputs[anchor]
  local slot = slot_of(anchor_key)
  local payloads = fetch_inputs(name, inputs, sizes, slot)
  local local_keys = {}
  for _, key in ipairs(keys) do
    local_keys[#local_keys + 1] = payloads[key] == nil and key or nil
  end
  return invoke(name, anchor_key, local_keys, writes, with_temporary_keys, slot, writes, function(name_for)
    local local_args = slice(args, 1)
    for _, i in ipairs(key_positions(args, keys)) do
      local_args[i] = payloads[args[i]] == nil and args[i] or name_for(payloads[args[i]])
    end
    return run_for_caller(local_args, writes)
  end)
end
