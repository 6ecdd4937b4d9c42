-- This node's keys of database 0 or of a distributed database. See selected.lua for the interface.
--
-- ARGV[1] has the key prefix and the slot of each of databases 1 to 15, without separators, or is empty if database 0 is
-- the only one. A prefix starts with "{" if the database is in one slot, and with "<" if it is distributed. ARGV[2] is
-- the number of the selected database.
--
-- The module has exact counts. Without it, they come from listing or sampling the keys.
--#include slot_keys

local function node_keys()
  local SAMPLE_SIZE = 1000
  local prefixes, slots, selected = {}, {}, tonumber(ARGV[2])
  for prefix, slot in string.gmatch(ARGV[1], '(.%w+.)(%d+)') do
    prefixes[#prefixes + 1], slots[#slots + 1] = prefix, slot
  end
  local keys = { prefixes = prefixes }
  local sizes -- by prefix, as the module reports them; nil without it
  local hidden -- the number of keys that a change of the key families hides, or nil if there is no change
  local internal = 0 -- the number of Keyway's own keys

  -- Takes a reply to INFO keyway_databases. Returns true if it has the module's counts.
  function keys.read_counts(info)
    local start = type(info) == 'string' and string.find(info, '# keyway_databases', 1, true)
    if not start then
      return false
    end
    local counts = string.match(info, '\nkeyway_database_keys:([^\r]*)', start)
    sizes = counts and {}
    for prefix, size in string.gmatch(counts or '', '(.%w+.)(%d+)') do
      sizes[prefix] = tonumber(size)
    end
    hidden = tonumber(string.match(info, '\nkeyway_hidden_keys:(%d+)', start))
    internal = tonumber(string.match(info, '\nkeyway_internal_keys:(%d+)', start)) or 0
    return sizes ~= nil
  end

  -- Returns the number of keys that belong to no database, according to that reply.
  function keys.count_hidden()
    return (hidden or 0) + internal
  end

  function keys.ask_module()
    return keys.read_counts(redis.pcall('INFO', 'keyway_databases'))
  end

  local slot_sizes = {}

  local function slot_size_of(database)
    slot_sizes[database] = slot_sizes[database] or redis.pcall('CLUSTER', 'COUNTKEYSINSLOT', slots[database])
    return slot_sizes[database]
  end

  -- Counting a slot's keys fails if the node's ACL denies it. All databases are then counted like distributed ones.
  function keys.is_denied()
    return not sizes and #prefixes > 0 and type(slot_size_of(1)) == 'table'
  end

  function keys.database_of(name)
    if string.sub(name, 2, 3) == 'db' then
      for database, prefix in ipairs(prefixes) do
        if string.sub(name, 1, #prefix) == prefix then
          return database
        end
      end
    end
    return 0
  end

  function keys.is_distributed(database)
    return keys.is_denied() or string.sub(prefixes[database], 1, 1) == '<'
  end

  -- Returns true if the node has too many keys to count those of the distributed databases.
  function keys.is_estimated()
    return not sizes and (keys.is_denied() or string.find(ARGV[1], '<')) and redis.call('DBSIZE') > MAX_LISTED
  end

  -- Returns the number of keys by database. Only the entries of distributed databases are meaningful.
  local function count_distributed()
    local counts, names, weight = {}, {}, 1
    if keys.is_estimated() then
      weight = redis.call('DBSIZE') / SAMPLE_SIZE
      for i = 1, SAMPLE_SIZE do
        names[i] = redis.call('RANDOMKEY') or ''
      end
    else
      names = redis.call('KEYS', keys.is_denied() and '?db*' or '<db*')
    end
    for _, name in ipairs(names) do
      local database = keys.database_of(name)
      counts[database] = (counts[database] or 0) + weight
    end
    return counts
  end

  local distributed_sizes

  -- Returns the number of keys that a numbered database has on this node.
  function keys.size_of(database)
    if sizes then
      return sizes[prefixes[database]] or 0
    elseif not keys.is_distributed(database) then
      local slot_size = slot_size_of(database)
      return slot_size > 0 and slot_keys(prefixes[database], slots[database], slot_size).count() or 0
    end
    distributed_sizes = distributed_sizes or count_distributed()
    return math.floor((distributed_sizes[database] or 0) + 0.5)
  end

  local function size_of_numbered()
    local size = 0
    for database = 1, #prefixes do
      size = size + keys.size_of(database)
    end
    return size
  end

  function keys.count()
    if selected > 0 then
      return keys.size_of(selected)
    end
    return math.max(redis.call('DBSIZE') - size_of_numbered() - keys.count_hidden(), 0)
  end

  -- Returns true if database 0 is selected, and no other is known to have a key on this node.
  function keys.are_alone()
    return selected == 0 and not keys.is_estimated() and size_of_numbered() == 0
  end

  function keys.is_selected(name)
    return keys.database_of(name) == selected and not (hidden and redis.call('KW.HIDES', name) == 1)
  end

  function keys.page(cursor)
    local reply, names = redis.pcall('SCAN', cursor, 'COUNT', 5000, 'KW.DB:' .. (prefixes[selected] or '+' .. ARGV[1])), {}
    if reply.err then -- the node has no module
      reply = redis.call('SCAN', cursor, 'MATCH', (prefixes[selected] or '') .. '*', 'COUNT', 5000)
    end
    for _, name in ipairs(reply[2]) do
      names[#names + 1] = keys.is_selected(name) and name or nil
    end
    return names, reply[1]
  end

  -- Keyway's own keys are not for clients. This must agree with cluster/keyspace/namespace.h.
  local function is_internal(name)
    return string.sub(name, 1, 8) == 'keyway:{' or string.sub(name, 1, 14) == 'keyway:fence:{'
  end

  -- Returns the first name in a page that clients may see, or false, and the next cursor.
  function keys.find(cursor)
    local names, next_cursor = keys.page(cursor)
    for _, name in ipairs(names) do
      if not is_internal(name) then
        return name, next_cursor
      end
    end
    return false, next_cursor
  end

  function keys.random()
    for _ = 1, 100 do
      local name = redis.call('RANDOMKEY')
      if not name or keys.is_selected(name) and not is_internal(name) then
        return name
      end
    end
    -- Nearly all keys belong to other databases.
    local name, cursor = keys.find('0')
    while not name and cursor ~= '0' do
      name, cursor = keys.find(cursor)
    end
    return name
  end

  return keys
end
