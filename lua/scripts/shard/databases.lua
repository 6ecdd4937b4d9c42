-- The start of the scripts that run on every shard, for database 0 or for a distributed database.
--
-- ARGV begins with the key prefixes of databases 1 to 15. A prefix starts with "{" if the database is in one slot, and
-- with "<" if it is distributed. The next argument is the prefix of the selected database, which is "" for database 0.
-- luacheck: ignore 211

local sub = string.sub
local LAST_DATABASE, MAX_COUNTED_KEYS, SAMPLE_SIZE = 15, 10000, 1000
local selected_prefix = ARGV[LAST_DATABASE + 1]

local function database_of(key)
  if sub(key, 2, 3) == 'db' then
    for database = 1, LAST_DATABASE do
      if sub(key, 1, #ARGV[database]) == ARGV[database] then
        return database
      end
    end
  end
  return 0
end

local function is_selected(key)
  if selected_prefix ~= '' then
    return sub(key, 1, #selected_prefix) == selected_prefix
  end
  return database_of(key) == 0
end

local function is_distributed(database)
  return sub(ARGV[database], 1, 1) == '<'
end

-- Returns false if the sizes of distributed databases have to be estimated, because the node has too many keys.
local function can_count_exactly()
  for database = 1, LAST_DATABASE do
    if is_distributed(database) then
      return redis.call('DBSIZE') <= MAX_COUNTED_KEYS
    end
  end
  return true
end

-- Returns the number of keys on this node by database. Only the entries of distributed databases are meaningful.
local function count_distributed()
  local sizes = {}
  for database = 0, LAST_DATABASE do
    sizes[database] = 0
  end
  local function count(key)
    local database = database_of(key)
    sizes[database] = sizes[database] + 1
  end
  if can_count_exactly() then
    for _, key in ipairs(redis.call('KEYS', '<db*')) do
      count(key)
    end
    return sizes
  end
  for _ = 1, SAMPLE_SIZE do
    count(redis.call('RANDOMKEY') or '')
  end
  local total = redis.call('DBSIZE')
  for database = 0, LAST_DATABASE do
    sizes[database] = math.floor(sizes[database] * total / SAMPLE_SIZE)
  end
  return sizes
end

local distributed_sizes

-- Returns the number of keys that a numbered database has on this node. For a large one, that is the size of its slot.
local function size_of(database)
  if is_distributed(database) then
    distributed_sizes = distributed_sizes or count_distributed()
    return distributed_sizes[database]
  end
  local slot = redis.pcall('CLUSTER', 'KEYSLOT', ARGV[database])
  if type(slot) ~= 'number' then
    return 0
  end
  local slot_size, size = redis.call('CLUSTER', 'COUNTKEYSINSLOT', slot), 0
  if slot_size == 0 or slot_size > MAX_COUNTED_KEYS then
    return slot_size
  end
  -- Many clients send INFO on every new connection, so this loop is kept short.
  local keys, prefix = redis.call('CLUSTER', 'GETKEYSINSLOT', slot, slot_size), ARGV[database]
  local length = #prefix
  for i = 1, #keys do
    if sub(keys[i], 1, length) == prefix then
      size = size + 1
    end
  end
  return size
end

local function size_of_numbered()
  local size = 0
  for database = 1, LAST_DATABASE do
    size = size + size_of(database)
  end
  return size
end

local function size_of_selected()
  for database = 1, LAST_DATABASE do
    if ARGV[database] == selected_prefix then
      return size_of(database)
    end
  end
  return math.max(redis.call('DBSIZE') - size_of_numbered(), 0)
end
