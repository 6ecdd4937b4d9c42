--keyway
-- SCAN in a database in one slot. ARGV is the command. Without the module, the proxy applies MATCH.
--#include selector
--#include slot_keys

local NODE_CURSORS = 2 ^ 52 -- cursors from this value on contain a cursor of the node's own SCAN
local count, pattern, wanted_type = 10, '*', nil
if #ARGV[2] > 20 or not string.find(ARGV[2], '^%d*$') then
  return redis.error_reply('ERR invalid cursor')
end
for i = 3, #ARGV, 2 do
  local option, value = string.upper(ARGV[i]), ARGV[i + 1]
  if not value or option ~= 'MATCH' and option ~= 'COUNT' and option ~= 'TYPE' then
    return redis.error_reply('ERR syntax error')
  elseif option == 'MATCH' then
    pattern = value
  elseif option == 'TYPE' then
    wanted_type = string.lower(value)
  elseif option == 'COUNT' then
    if #value > 18 or not string.find(value, '^%-?%d+$') then
      return redis.error_reply('ERR value is not an integer or out of range')
    end
    count = tonumber(value)
    if count < 1 then
      return redis.error_reply('ERR syntax error')
    end
  end
end

local options = { 'COUNT', string.format('%.0f', math.min(count, ALL)), 'MATCH', slot_prefix .. pattern }
for _, word in ipairs(wanted_type and { 'TYPE', wanted_type, selector } or { selector }) do
  options[#options + 1] = word
end
local listed = redis.pcall('SCAN', ARGV[2], unpack(options))
if not listed.err then
  for i, name in ipairs(listed[2]) do
    listed[2][i] = string.sub(name, #slot_prefix + 1)
  end
  return listed
end

local database_keys = slot_keys(slot_prefix)
local page = {}
local function add(name)
  local key_type = redis.call('TYPE', name).ok
  if key_type ~= 'none' and (not wanted_type or string.lower(key_type) == wanted_type) then
    page[#page + 1] = string.sub(name, #slot_prefix + 1)
  end
end

-- Lists keys in the order of a hash of their names, and returns the last hash as the cursor, which is valid on any node.
-- Each call hashes all n names, so the page size grows with n to keep the cost of a full iteration low.
local function scan_by_hash(cursor)
  local names, hashes, remaining = database_keys.list(ALL), {}, {}
  for i, name in ipairs(names) do
    hashes[i] = tonumber(string.sub(redis.sha1hex(name), 1, 12), 16) + 1
    remaining[#remaining + 1] = hashes[i] > cursor and hashes[i] or nil
  end
  table.sort(remaining)
  local size = math.max(count, math.min(1000, math.floor(#names * #names / 25000)))
  local last = size < #remaining and remaining[size]
  for i, name in ipairs(names) do
    if hashes[i] > cursor and (not last or hashes[i] <= last) then
      add(name)
    end
  end
  return last or 0
end

-- Scans the node's keys until enough of them belong to the database. The node's cursor is valid only in one process, so
-- the 12 bits above its 40 identify that process. Another process starts over.
local function scan_node(cursor)
  local process = tonumber(string.match(redis.call('INFO', 'server'), 'run_id:(%x%x%x)'), 16)
  local base = NODE_CURSORS + process * 2 ^ 40
  local position = cursor >= base and cursor < base + 2 ^ 40 and cursor - base or 0
  local found, examined = 0, 0
  repeat
    local step = math.min(math.max(count - found, found == 0 and examined or 0), ALL)
    local reply = redis.call('SCAN', string.format('%.0f', position), 'MATCH', slot_prefix .. '*', 'COUNT', step)
    position, found, examined = tonumber(reply[1]), found + #reply[2], examined + step
    for _, name in ipairs(reply[2]) do
      add(name)
    end
  until position == 0 or found >= count or examined >= 10000
  return position > 0 and base + position or 0
end

local cursor = tonumber(ARGV[2]) or 0
local scan = (cursor >= NODE_CURSORS or cursor == 0 and database_keys.slot_size > 20000) and scan_node or scan_by_hash
return { string.format('%.0f', scan(cursor)), page }
