-- The handler for SORT. A node in cluster mode rejects BY and GET patterns, so they are resolved here.

-- `plain` gets the options that the node can apply.
local function parse_sort(args)
  local sort, at = { get = {}, plain = {} }, 3
  while at <= args.n do
    local word, value = option(args[at]), args[at + 1]
    local last = at + (word == 'LIMIT' and 2 or (word == 'BY' or word == 'GET' or word == 'STORE') and 1 or 0)
    if word == 'GET' and value then
      sort.get[#sort.get + 1] = tostring(value)
    elseif word == 'STORE' and value and option(args[1]) == 'SORT' then
      sort.destination = to_stored(value)
      args[last] = sort.destination
    elseif word == 'BY' and tostring(value):find('^%Z*%*') then
      sort.by = value
    else
      for i = at, math.min(last, args.n) do
        sort.plain[#sort.plain + 1] = args[i] or false
      end
      sort.unsorted, sort.alpha = sort.unsorted or word == 'BY', sort.alpha or word == 'ALPHA'
      sort.descending = word == 'DESC' or word ~= 'ASC' and sort.descending
      if word == 'LIMIT' then
        sort.offset, sort.count = tonumber(value or 0), tonumber(args[last] or 0)
      end
    end
    at = last + 1
  end
  return sort
end

--#if families
-- Other databases and Keyway's own keys are not visible in database 0.
local function is_reserved(name)
  local tag = name:match('^{(db%w+)}') or name:match('^<(db%w+)>')
  if tag then
    return string.find(PROXY_DATABASE_TAGS, ' ' .. tag .. ' ', 1, true)
  end
  return name:find('^keyway:q?{') or name:find('^keyway:fence:{')
end
--#end

-- Returns the values that a pattern selects for the elements, with false for those that are missing, or an error.
local function look_up(pattern, elements)
  local head, tail = pattern:match('^([^*%z]*)%*(.*)')
  local name_end, field = (tail or ''):match('^(%Z-)%->(.+)')
  local values, reads = {}, {}
  for i, element in ipairs(elements) do
    values[i] = pattern == '#' and element
    local name = head and head .. element .. (name_end or tail)
    --#if families
    name = name and not is_reserved(name) and name
    --#end
    reads[#reads + 1] = name and { index = i, key = to_stored(name) } or nil
  end
  --#if not whole
  -- In the order of the slots, the script rarely has to continue on another shard.
  for _, read in ipairs(reads) do
    read.slot = tonumber(try('CLUSTER', 'KEYSLOT', read.key)) or 0
  end
  table.sort(reads, function(a, b)
    return a.slot < b.slot
  end)
  -- One call lets each shard watch all of its keys. Otherwise, each key would take a hop. It fails without the module.
  local unread = {}
  for first = 1, #reads, 1000 do
    local keys = {}
    for i = first, math.min(first + 999, #reads) do
      keys[#keys + 1] = reads[i].key
    end
    local found = try(field and 'EXISTS' or 'MGET', unpack(keys))
    for i = 1, #keys do
      if type(found) == 'table' and not found.err then
        values[reads[first + i - 1].index] = found[i] or false
      else
        unread[#unread + 1] = reads[first + i - 1]
      end
    end
  end
  reads = unread
  --#end
  for _, read in ipairs(reads) do
    local value = field and try('HGET', read.key, field) or not field and try('GET', read.key)
    if type(value) == 'table' and not value.err:find('^WRONGTYPE') then
      return value
    end
    values[read.index] = type(value) == 'string' and value
  end
  return values
end

local function apply_limit(sort, elements)
  local offset, count, part = math.max(sort.offset or 0, 0), sort.count or -1, {}
  for i = offset + 1, count < 0 and #elements or math.min(offset + count, #elements) do
    part[#part + 1] = elements[i]
  end
  return part
end

-- Returns the elements in the order in which the key stores them. In a script, SORT would sort those of a set.
local function stored_order(key)
  local members = try('TYPE', key).ok == 'set' and try('SMEMBERS', key)
  return members and not members.set and members or try('SORT_RO', key, 'BY', 'nosort')
end

local function sort_by_pattern(key, sort)
  local elements = stored_order(key)
  local weights, order = look_up(sort.by, elements), {}
  for i, weight in ipairs(weights) do
    if not sort.alpha then
      weights[i] = tonumber(weight and weight ~= '' and weight or 0)
      if not weights[i] or weights[i] ~= weights[i] or weight and weight:find('%s$') then
        return { err = "ERR One or more scores can't be converted into double" }
      end
    end
    order[i] = i
  end
  table.sort(order, function(a, b)
    if sort.alpha and weights[a] == weights[b] then
      return a < b
    elseif sort.descending then
      a, b = b, a
    end
    if weights[a] == weights[b] then
      return elements[a] < elements[b]
    end
    return not weights[a] or weights[b] and weights[a] < weights[b]
  end)
  for i, index in ipairs(order) do
    order[i] = elements[index]
  end
  return weights.err and weights or apply_limit(sort, order)
end

local function store_list(key, values)
  local reply = try('DEL', key)
  for i = 1, #values, 1000 do
    reply = type(reply) == 'table' and reply or try('RPUSH', key, unpack(values, i, math.min(i + 999, #values)))
  end
  return type(reply) == 'table' and reply or #values
end

function handlers.sort(args)
  local sort, key = parse_sort(args), args[2]
  if not sort.by and not sort.get[1] then
    return run(args)
  end

  -- The node checks the options, the key's type, and whether the script may run the command.
  local elements = try(args[1], key, 'BY', 'nosort', unpack(sort.plain))
  if elements.err then
    return elements
  elseif not sort.unsorted then
    elements = sort.by and sort_by_pattern(key, sort) or try('SORT_RO', key, unpack(sort.plain))
  --#if served
  elseif not sort.destination and try('TYPE', key).ok == 'set' then
    elements = apply_limit(sort, stored_order(key))
  --#end
  end
  if elements.err then
    return elements
  end

  local result = sort.get[1] and {} or elements
  local missing = sort.destination and '' or try('COMMAND', 'INFO', '')[1] -- a null in the script's protocol
  for column, pattern in ipairs(sort.get) do
    local values = look_up(pattern, elements)
    if values.err then
      return values
    end
    for row, value in ipairs(values) do
      result[(row - 1) * #sort.get + column] = value or missing
    end
  end
  return sort.destination and store_list(sort.destination, result) or result
end
