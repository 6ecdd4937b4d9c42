-- ---- Streams. A copy has the entries and the pending entries up to the ID `key.last`.
--
-- XCLAIM needs an entry to exist. A pending entry that was deleted therefore gets a placeholder, and deletions come last.
-- Commands such as XAUTOCLAIM change pending entries without naming them, so their group is then compared in chunks.

types.stream = { events = ' xadd xtrim xdel xgroup-createconsumer xgroup-delconsumer ', size = 'XLEN', has_silent_writes = true }

local function map_of(list)
  local map = {}
  for i = 1, #list, 2 do
    map[list[i]] = list[i + 1]
  end
  return map
end

-- The numbers in an ID can be too large for Lua.
local function precedes(first, second)
  local a, a_sequence = first:match('(%d+)-(%d+)')
  local b, b_sequence = second:match('(%d+)-(%d+)')
  if a == b then
    a, b = a_sequence, b_sequence
  end
  return #a < #b or #a == #b and a < b
end

local described = {}

-- Returns XINFO STREAM, with XINFO GROUPS by name in `groups`.
local function describe(key)
  if not described[key.name] then
    local info = map_of(redis.call('XINFO', 'STREAM', key.name))
    info.groups = {}
    for _, group in ipairs(redis.call('XINFO', 'GROUPS', key.name)) do
      info.groups[group[2]] = map_of(group)
    end
    described[key.name] = info
  end
  return described[key.name]
end

local function copy_consumers(key, group)
  local consumers = {}
  for _, info in ipairs(redis.call('XINFO', 'CONSUMERS', key.name, group)) do
    consumers[info[2]] = true
  end
  emit('set_consumers', key.copy, group, consumers)
end

-- Takes the reply to XPENDING for a range.
local function copy_pending(key, group, first, last, reply)
  local rows, now_ms = {}, now[1] * 1000 + now[2] / 1000
  for _, row in ipairs(reply) do
    if not precedes(key.last, row[1]) then
      rows[#rows + 1] = { row[1], row[2], digits(math.max(now_ms - row[3], 0)), digits(row[4]) }
    end
  end
  emit('set_pending', key.copy, group, first, last, rows)
end

-- Compares the next chunk of a group's pending entries, if that is needed.
local function compare_pending(key, name, group)
  if group.is_stale and not group.cursor then
    group.cursor, group.is_stale = '-', false
  end
  if group.cursor then
    local rows = redis.call('XPENDING', key.name, name, group.cursor, key.last, CHUNK_MAX)
    local last = #rows == CHUNK_MAX and rows[#rows][1]
    copy_pending(key, name, group.cursor, last or key.last, rows)
    group.cursor = last
  end
end

-- Unlike XDEL, trimming does not raise the highest deleted ID, which XSETID cannot reset to 0-0.
local function delete_entries(key, ids)
  local first = describe(key)['first-entry']
  emit('XTRIM', key.copy, first and 'MINID' or 'MAXLEN', first and first[1] or '0')
  emit_all('XDEL', key, ids)
end

local function create_stream(key)
  local info = describe(key)
  key.last, key.groups, key.total = '0-0', {}, info['entries-added']
  emit('XGROUP', 'CREATE', key.copy, '', '0', 'MKSTREAM') -- the only way to create a stream without an entry
  emit('XGROUP', 'DESTROY', key.copy, '')
  for name, group in pairs(info.groups) do
    key.groups[name] = { delivered = group['last-delivered-id'] }
    emit('XGROUP', 'CREATE', key.copy, name, '0')
    copy_consumers(key, name)
  end
end

local function copy_entries(key, last)
  local first, ids, fields, pending, placeholders, bytes = '(' .. key.last, {}, {}, {}, {}, 0
  local function add(rows, are_entries)
    last = #rows == key.chunk and rows[#rows][1] or last
    for _, row in ipairs(rows) do
      if fields[row[1]] == nil then
        ids[#ids + 1], fields[row[1]] = row[1], are_entries and row[2]
      end
      bytes = bytes + (are_entries and bytes_of(row[2]) or 0) + 2 * ELEMENT_COST -- each takes a command
      if are_entries and bytes > 2 * CHUNK_BYTES then
        last = row[1]
        break
      end
    end
    return rows
  end
  add(redis.call('XRANGE', key.name, first, last, 'COUNT', key.chunk), true)
  local entry_count = #ids
  for name in pairs(key.groups) do
    pending[name] = add(redis.call('XPENDING', key.name, name, first, last, key.chunk), false)
  end
  if #ids > entry_count then
    table.sort(ids, precedes)
  end
  for _, id in ipairs(ids) do
    local step = { 'XADD', key.copy, id }
    for i, item in ipairs(fields[id] or { '', '' }) do
      step[3 + i] = item
    end
    steps[#steps + 1] = step
    placeholders[#placeholders + 1] = not fields[id] and id or nil
    if id == last then
      break
    end
  end
  key.last = last
  for name, rows in pairs(pending) do
    copy_pending(key, name, first, last, rows)
  end
  delete_entries(key, placeholders)
  charge(key, #ids, bytes)
end

function types.stream.read(key)
  local last = describe(key)['last-generated-id']
  if not key.last then
    create_stream(key)
  end
  if key.last ~= last then
    copy_entries(key, last)
  end
  return key.last == last
end

-- Returns true for an XREADGROUP that may deliver this stream's pending entries again.
local function redelivers(key, command)
  local streams = 5
  while command[streams] and command[streams]:lower() ~= 'streams' do
    if command[streams]:lower() == 'claim' then
      return true
    end
    streams = streams + 1
  end
  local count = (#command - streams) / 2
  for i = streams + 1, streams + count do
    if command[i] == key.name and command[i + count] ~= '>' then
      return true
    end
  end
  return (command[2] or ''):lower() ~= 'group'
end

-- Rereads the entries that a command names, and adds those that are gone to `deleted`. Other arguments are not valid IDs.
local function follow_ids(key, command, groups, deleted)
  for i = 3, #command do
    local id = command[i]:find('-', 1, true) and command[i] or command[i] .. '-0'
    if id:find('^[%s+]*%d+%-[%s+]*%d+$') then
      for name in pairs(groups) do
        local rows = redis.pcall('XPENDING', key.name, name, id, id, '1')
        if not rows.err then
          copy_pending(key, name, id, id, rows)
        end
      end
      local entries = deleted and redis.pcall('XRANGE', key.name, id, id)
      if entries and not entries.err and #entries == 0 then
        deleted[#deleted + 1] = id
      end
    end
  end
end

function types.stream.follow(key, events, commands)
  local info, deleted = describe(key), {}
  key.added, key.total = info['entries-added'] - key.total, info['entries-added']
  for _, command in ipairs(commands) do
    local verb, name = command[1], command[3] or ''
    local named = key.groups[name] and { [name] = key.groups[name] } or key.groups
    if verb == 'xack' or verb == 'xclaim' then
      follow_ids(key, command, named)
    elseif verb:find('^x.*del') then
      follow_ids(key, command, verb == 'xdel' and {} or key.groups, deleted)
    elseif verb == 'xautoclaim' or verb == 'xreadgroup' and redelivers(key, command) then
      for _, group in pairs(named) do
        group.is_stale = true
      end
    end
  end
  key.is_inexact = false
  for name, group in pairs(key.groups) do
    local delivered = info.groups[name]['last-delivered-id']
    if delivered ~= group.delivered and precedes(group.delivered, key.last) then
      local first = '(' .. group.delivered
      copy_pending(key, name, first, delivered, redis.call('XPENDING', key.name, name, first, delivered, '9999999999'))
    end
    group.delivered, group.is_stale = delivered, group.is_stale or events['xgroup-delconsumer']
    compare_pending(key, name, group)
    key.is_inexact = key.is_inexact or group.cursor or group.is_stale
    if events['xgroup-createconsumer'] or events['xgroup-delconsumer'] then
      copy_consumers(key, name)
    end
  end
  delete_entries(key, deleted)
  return true
end

-- Some servers limit ENTRIESREAD to the number of entries added, so XSETID comes first.
function types.stream.finish(key)
  local info = describe(key)
  emit('XSETID', key.copy, key.last, 'ENTRIESADDED', digits(info['entries-added']), 'MAXDELETEDID', info['max-deleted-entry-id'])
  for name, group in pairs(info.groups) do
    emit('XGROUP', 'SETID', key.copy, name, group['last-delivered-id'], 'ENTRIESREAD', digits(group['entries-read'] or -1))
    if not key.is_inexact then
      emit('expect_pending', key.copy, name, group.pending)
    end
  end
end
