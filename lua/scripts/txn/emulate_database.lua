-- Handlers for commands on the entire database.

-- Returns one internal key for each shard. A call on such a key runs on that shard.
local function shard_keys()
  return invoke('CLUSTER', nil, nil, false, function()
    local keys, seen = {}, {}
    for _, range in ipairs(call('CLUSTER', 'SLOTS')) do
      local node_id = range[3][3]
      keys[#keys + 1], seen[node_id] = not seen[node_id] and slot_with_number(range[1]) .. 'shard' or nil, true
    end
    return keys
  end)
end

-- Returns the prefix of the numbered database that the stored name belongs to, or false for database 0.
local function database_of(name)
  local prefix = match(name, '^[{<]db%w+[}>]')
  return prefix and find(DATABASE_PREFIXES, prefix, 1, true) and prefix or false
end

-- Scripts in other databases pass a pattern that starts with their database's prefix.
local function visible(names, pattern)
  local database, result = database_of(pattern), {}
  for _, name in ipairs(names) do
    result[#result + 1] = database_of(name) == database and not is_internal(name) and name or nil
  end
  return result
end

function handlers.keys(args)
  local names = {}
  for _, part in ipairs(check_all(scatter('KEYS', shard_keys(), false, function()
    return visible(call('KEYS', args[2]), args[2])
  end))) do
    concat(names, part)
  end
  return names
end

function handlers.scan(args)
  check(not find(args[2], '^%d+$') and { err = 'ERR invalid cursor' })
  local shards, cursor, pattern = shard_keys(), tonumber(args[2]), '*'
  for i = 3, #args - 1, 2 do
    pattern = lower(args[i]) == 'match' and args[i + 1] or pattern
  end
  local shard = cursor % #shards
  local page = check(invoke('SCAN', shards[shard + 1], nil, false, function()
    local reply = try('SCAN', format('%.0f', (cursor - shard) / #shards), unpack(args, 3))
    return reply.err and reply or { tonumber(reply[1]), visible(reply[2], pattern) }
  end))
  return { format('%.0f', page[1] > 0 and page[1] * #shards + shard or (shard + 1) % #shards), page[2] }
end

-- On a large shard, the count is an estimate that takes constant time.
local function local_size()
  local size = call('DBSIZE')
  if size <= 10000 then
    return #visible(call('KEYS', '*'), '*')
  end
  for prefix in string.gmatch(DATABASE_PREFIXES, '{%w+}') do
    size = size - call('CLUSTER', 'COUNTKEYSINSLOT', call('CLUSTER', 'KEYSLOT', prefix))
  end
  return size
end

function handlers.dbsize()
  return sum(check_all(scatter('DBSIZE', shard_keys(), false, local_size)))
end

function handlers.randomkey()
  local names = {}
  for _, name in ipairs(check_all(scatter('RANDOMKEY', shard_keys(), false, function()
    for _ = 1, 100 do
      local name = visible({ call('RANDOMKEY') or nil }, '*')[1]
      if name then
        return name
      end
    end
    return visible(call('KEYS', '*'), '*')[1] or false
  end))) do
    names[#names + 1] = name or nil
  end
  return names[1] and names[invoke('random', nil, nil, false, math.random, #names)] or null()
end

-- The node's own FLUSHDB would also delete the locks. Keys that another transaction has locked are left to it.
function handlers.flushdb(args)
  check((args[3] or args[2] and not find(lower(args[2]), '^a?sync$')) and SYNTAX_ERROR)
  local all_databases = lower(args[1]) == 'flushall'
  local function delete_keys()
    for _, name in ipairs(call('KEYS', '*')) do
      if not is_internal(name) and (all_databases or not database_of(name)) then
        local owner = probe(slot_of(name)) and lock_of(slot_of(name), name)
        if not owner or owner == request.id and acquire(name) then
          try('UNLINK', name)
        end
      end
    end
    return true
  end
  check_all(scatter(args[1], shard_keys(), true, function()
    return with_marker('mute', delete_keys)
  end))
  forget_list_lengths()
  return { ok = 'OK' }
end
handlers.flushall = handlers.flushdb
