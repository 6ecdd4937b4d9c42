-- The handler for SORT with patterns or STORE. It uses temporary keys from emulate_copies.lua.

-- `plain` gets the options that the node accepts in cluster mode.
local function parse_sort(args)
  local sort, i = { get = {}, plain = {} }, 3
  while args[i] do
    local word, value = lower(args[i]), args[i + 1]
    local count = word == 'limit' and 3 or (word == 'by' or word == 'get' or word == 'store') and 2 or 1
    check(not args[i + count - 1] and SYNTAX_ERROR)
    if word == 'get' then
      sort.get[#sort.get + 1] = value
    elseif word == 'store' and lower(args[1]) == 'sort' then
      sort.destination = value
    elseif word == 'by' and find(value, '*', 1, true) then
      sort.by = value
    else
      concat(sort.plain, slice(args, i, i + count - 1))
      sort.unsorted, sort.alpha = sort.unsorted or word == 'by', sort.alpha or word == 'alpha'
      sort.descending = word == 'desc' or word ~= 'asc' and sort.descending
      sort.limit = word == 'limit' and { tonumber(value), tonumber(args[i + 2]) } or sort.limit
    end
    i = i + count
  end
  return sort
end

-- Returns the values that a BY or GET pattern selects for the elements, with false for those that are missing.
local function look_up(pattern, elements)
  local prefix, suffix = match(pattern, '^([^*]*)%*(.*)')
  local name_end, field = match(suffix or '', '^(.-)%->(.+)')
  local keys, values = {}, {}
  for i, element in ipairs(elements) do
    keys[i] = prefix and prefix .. element .. (name_end or suffix)
    values[i] = pattern == '#' and element
  end
  for i, value in ipairs(scatter('GET', keys, false, function(key)
    return not is_internal(key) and (field and try('HGET', key, field) or not field and try('GET', key))
  end)) do
    values[i] = type(value) == 'string' and value
  end
  return values
end

local function sort_by_pattern(key, sort)
  read('SORT_RO', key, unpack(concat(slice(sort.plain, 1), { 'BY', 'nosort', 'LIMIT', '0', '0' }))) -- checks the options
  local elements = read('SORT_RO', key, 'BY', 'nosort')
  local weights = {}
  for i, weight in ipairs(look_up(sort.by, elements)) do
    if not sort.alpha then
      weight = tonumber(weight and weight ~= '' and weight or 0)
      check((not weight or weight ~= weight) and { err = "ERR One or more scores can't be converted into double" })
    end
    weights[elements[i]] = weight
  end
  table.sort(elements, function(a, b)
    if sort.descending then
      a, b = b, a
    end
    if weights[a] == weights[b] then
      return a < b
    end
    return not weights[a] or weights[b] and weights[a] < weights[b]
  end)
  local offset, count = math.max(sort.limit and sort.limit[1] or 0, 0), sort.limit and sort.limit[2] or -1
  return slice(elements, offset + 1, count >= 0 and math.min(offset + count, #elements) or #elements)
end

function handlers.sort(args, keys)
  local sort = parse_sort(args)
  local result = sort.by and not sort.unsorted and sort_by_pattern(keys[1], sort)
    or read('SORT_RO', keys[1], unpack(sort.plain))
  if sort.get[1] then
    local elements = result
    result = {}
    for column, pattern in ipairs(sort.get) do
      for row, value in ipairs(look_up(pattern, elements)) do
        result[(row - 1) * #sort.get + column] = value or sort.destination and '' or null()
      end
    end
  end
  if not sort.destination then
    return result
  end
  return invoke('SORT', sort.destination, nil, true, with_temporary_keys, slot_of(sort.destination), true, function(name_for)
    local list = name_for()
    for i = 1, #result, MAX_UNPACK do
      call('RPUSH', list, unpack(result, i, math.min(i + MAX_UNPACK - 1, #result)))
    end
    return try('SORT', list, 'BY', 'nosort', 'STORE', sort.destination)
  end)
end
handlers.sort_ro = handlers.sort
