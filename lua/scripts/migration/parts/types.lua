-- Reads values in parts. Each type has these entries:
--
--   events                          The events that it can follow, between spaces.
--   size                            The command that returns the value's length.
--   follow(key, events, commands)   Updates what has been copied. Returns false if the copy must start over.
--   read(key)                       Copies the next chunk. Returns true at the end.
--   finish(key)                     Optional; runs whenever the copy has reached the end, before its length is checked.
--
-- `key` has the `name`, the name of the `copy`, and the progress of this attempt. `events` is a list of names and
-- lengths, and also the set of those names. Commands are never replayed. They only tell which elements to read again.

local ELEMENT_COST, CHUNK_MAX, CHUNK_BYTES = 64, 256, 32768

local types = {}
local steps -- for the current key; see apply.lua
local budget -- the bytes that this part may still read. Changes are free, so that the copy catches up.

-- Some servers would pass a large number in scientific notation.
local function digits(number)
  return string.format('%.0f', number)
end

local function emit(...)
  steps[#steps + 1] = { ... }
end

local function in_chunks(list, action)
  for first = 1, #list, 2 * CHUNK_MAX do
    action({ unpack(list, first, math.min(first + 2 * CHUNK_MAX - 1, #list)) })
  end
end

local function emit_all(command, key, list)
  in_chunks(list, function(chunk)
    emit(command, key.copy, unpack(chunk))
  end)
end

local function bytes_of(list)
  local bytes = 0
  for i = 1, #list do
    bytes = bytes + #list[i]
  end
  return bytes
end

-- Accounts for a chunk, and chooses the number of elements in the next one. `key.added` elements are free.
local function charge(key, count, bytes)
  local cost = bytes + ELEMENT_COST * math.max(count, 1)
  budget = budget - (key.added > 0 and 0 or cost)
  key.added = key.added - math.max(count, 1)
  key.chunk = math.min(2 * key.chunk, CHUNK_MAX, math.ceil(math.max(count, 1) * CHUNK_BYTES / cost))
end

-- ---- Sets, hashes and sorted sets. A copy has every element that the scan has passed, with its current value. It can
-- have others, which a command has removed without naming them. The check of its length reveals those.

-- Returns the list and the set of all arguments, any of which may be an element.
local function named_elements(commands)
  local list, set = {}, {}
  for _, command in ipairs(commands) do
    for i = 3, #command do
      if not set[command[i]] then
        set[command[i]] = true
        list[#list + 1] = command[i]
      end
    end
  end
  return list, set
end

-- `write(key, list)` takes elements as the scan returns them, with `width` items for each.
local function scanned_type(events, size, scan, lookup, remove, width, write)
  local handler = { events = events, size = size }
  function handler.read(key)
    if key.cursor ~= '0' then
      local reply = redis.call(scan, key.name, key.cursor or '0', 'COUNT', key.chunk)
      key.cursor = reply[1]
      charge(key, #reply[2] / width, bytes_of(reply[2]))
      write(key, reply[2])
    end
    return key.cursor == '0'
  end
  function handler.follow(key, _, commands)
    in_chunks(named_elements(commands), function(names)
      local values, present, missing = redis.call(lookup, key.name, unpack(names)), {}, {}
      for i, name in ipairs(names) do
        if values[i] and values[i] ~= 0 then
          present[#present + 1] = name
          present[#present + 1] = width == 2 and values[i] or nil
        else
          missing[#missing + 1] = name
        end
      end
      write(key, present)
      emit_all(remove, key, missing)
    end)
    return true
  end
  return handler
end

types.set = scanned_type(' sadd srem ', 'SCARD', 'SSCAN', 'SMISMEMBER', 'SREM', 1, function(key, members)
  emit_all('SADD', key, members)
end)

local has_field_expiry

local function write_fields(key, list)
  if has_field_expiry == nil then
    has_field_expiry = redis.call('COMMAND', 'INFO', 'HPEXPIRETIME')[1] ~= false
  end
  emit_all('HSET', key, list)
  local fields = {}
  for i = 1, has_field_expiry and #list or 0, 2 do
    fields[#fields + 1] = list[i]
  end
  in_chunks(fields, function(names)
    for i, expires_at in ipairs(redis.call('HPEXPIRETIME', key.name, 'FIELDS', #names, unpack(names))) do
      if expires_at ~= -1 then
        emit('HPEXPIREAT', key.copy, digits(math.max(expires_at, 1)), 'FIELDS', '1', names[i])
      end
    end
  end)
end

-- Each node expires fields in its own time, so the lengths may differ. No command removes a field without naming it.
local HASH_EVENTS = ' hset hdel hincrby hincrbyfloat hexpire hexpired hpersist '
types.hash = scanned_type(HASH_EVENTS, nil, 'HSCAN', 'HMGET', 'HDEL', 2, write_fields)

local ZSET_EVENTS = ' zadd zincr zrem zpopmin zpopmax zremrangebyrank zremrangebyscore zremrangebylex '
types.zset = scanned_type(ZSET_EVENTS, 'ZCARD', 'ZSCAN', 'ZMSCORE', 'ZREM', 2, function(key, list)
  for i = 1, #list, 2 do
    list[i], list[i + 1] = list[i + 1], list[i]
  end
  emit_all('ZADD', key, list)
end)

-- Whatever was removed from an end of a sorted set came before the first member there that has not changed.
local function trim_end(key, named, is_last)
  local first, count = 0, 1
  repeat
    local rows = redis.call(is_last and 'ZREVRANGE' or 'ZRANGE', key.name, digits(first), digits(first + count - 1), 'WITHSCORES')
    for i = 1, #rows, 2 do
      if not named[rows[i]] then
        return emit('trim_to', key.copy, rows[i], rows[i + 1], is_last)
      end
    end
    first, count = first + count, 2 * count
  until #rows == 0
  emit('UNLINK', key.copy)
end

local follow_members = types.zset.follow

function types.zset.follow(key, events, commands)
  if events.zpopmin or events.zpopmax or events.zremrangebyrank or events.zremrangebyscore or events.zremrangebylex then
    local _, named = named_elements(commands)
    trim_end(key, named, false)
    trim_end(key, named, true)
  end
  return follow_members(key, events, commands)
end

-- ---- Lists and strings. A copy has the first `key.position` elements or bytes.

types.list = { events = ' lpush rpush lpop rpop ltrim ', size = 'LLEN' }

function types.list.read(key)
  local elements = redis.call('LRANGE', key.name, digits(key.position), digits(key.position + key.chunk - 1))
  local bytes = bytes_of(elements)
  while #elements > 1 and bytes > 2 * CHUNK_BYTES do
    bytes = bytes - #table.remove(elements)
  end
  key.position = key.position + #elements
  charge(key, #elements, bytes)
  emit_all('RPUSH', key, elements)
  return key.position == key.length
end

-- Returns "lpop" or "rpop" if every LTRIM removes elements only from that end.
local function trimmed_end(commands)
  local keeps_head, keeps_tail = true, true
  for _, command in ipairs(commands) do
    if command[1] == 'ltrim' then
      keeps_head, keeps_tail = keeps_head and command[3] == '0', keeps_tail and command[4] == '-1'
    end
  end
  return keeps_head and 'rpop' or keeps_tail and 'lpop'
end

-- The list consists of `head` new elements, `kept` elements that the copy has after its first `dropped`, and the rest.
function types.list.follow(key, events, commands)
  local head, kept, dropped, length = 0, key.position, 0, key.length
  local trim = trimmed_end(commands)
  for i = 1, #events, 2 do
    local event, count = events[i], math.abs(events[i + 1] - length)
    if event == 'ltrim' then
      event = trim
    elseif count == 0 then
      return false -- LMOVE has rotated the list
    end
    if event == 'lpush' then
      head, length = head + count, length + count
    elseif event == 'rpush' then
      key.added, length = key.added + count, length + count
    elseif event == 'lpop' then
      local copied = math.min(math.max(count - head, 0), kept)
      head, kept, dropped, length = math.max(head - count, 0), kept - copied, dropped + copied, length - count
    elseif event == 'rpop' then
      length = length - count
      head = math.min(head, length)
      kept = math.min(kept, length - head)
    elseif not event then
      return false
    end
  end
  emit('LTRIM', key.copy, kept > 0 and digits(dropped) or '1', kept > 0 and digits(dropped + kept - 1) or '0')
  local elements, reversed = head > 0 and redis.call('LRANGE', key.name, '0', digits(head - 1)) or {}, {}
  for i = 1, #elements do
    reversed[i] = elements[#elements + 1 - i]
  end
  emit_all('LPUSH', key, reversed)
  key.position = head + kept
  return length == redis.call('LLEN', key.name)
end

types.string = { events = ' append setrange setbit ', size = 'STRLEN' }

local function copy_bytes(key, offset, count)
  local bytes = redis.call('GETRANGE', key.name, digits(offset), digits(offset + count - 1))
  emit('SETRANGE', key.copy, digits(offset), bytes)
  return #bytes
end

function types.string.read(key)
  local count = copy_bytes(key, key.position, CHUNK_BYTES)
  key.position = key.position + count
  charge(key, 1, count)
  return key.position == key.length
end

function types.string.follow(key, _, commands)
  local function reread(offset, count)
    if offset >= 0 and offset < key.position and count > 0 then
      copy_bytes(key, math.floor(offset), count)
    end
  end
  for _, command in ipairs(commands) do
    local offset, value = tonumber(command[3] or '') or -1, command[4] or ''
    if command[1] == 'setbit' then
      reread(offset / 8, 1)
    elseif command[1] == 'setrange' then
      reread(offset, #value)
    end
    if command[1] == 'setrange' or command[1] == 'append' then
      key.added = key.added + #command[#command] / CHUNK_BYTES
    end
    for i = 4, command[1] == 'bitfield' and #command - 1 or 0 do
      local bits, scaled, index = command[i]:match('^[iuIU](%d+)'), command[i + 1]:match('^(#?)(%d+)')
      if bits and index then
        reread(index * (scaled == '#' and bits or 1) / 8, 9) -- a field has up to 64 bits
      end
    end
  end
  return true
end

--#include streams
