-- Handlers for commands that read several streams.

local function remove_block_option(options)
  local i = 2
  while options[i + 1] do
    local word = lower(options[i])
    if word == 'block' then
      table.remove(options, i)
      local timeout = table.remove(options, i)
      check(not find(timeout, '^%-?%d+$') and { err = 'ERR timeout is not an integer or out of range' })
      check(tonumber(timeout) < 0 and { err = 'ERR timeout is negative' })
    else
      i = i + (word == 'group' and 3 or word == 'noack' and 1 or 2)
    end
  end
end

local function find_group(options)
  for i = 2, #options do
    if lower(options[i]) == 'group' then
      return options[i + 1]
    end
  end
end

-- Appends RESP to `parts`. The server's own conversion has no null array, and would reorder a map.
local function encode(parts, value)
  if type(value) == 'table' then
    parts[#parts + 1] = '*' .. #value .. '\r\n'
    for _, element in ipairs(value) do
      encode(parts, element)
    end
  elseif type(value) == 'string' then
    parts[#parts + 1] = '$' .. #value .. '\r\n' .. value .. '\r\n'
  else
    parts[#parts + 1] = value and format(':%.0f\r\n', value) or null_array()
  end
end

local function encode_streams(streams)
  local parts = { (resp3 and '%' or '*') .. #streams .. '\r\n' }
  for _, stream in ipairs(streams) do
    parts[#parts + 1] = not resp3 and '*2\r\n' or nil
    encode(parts, stream[1])
    encode(parts, stream[2])
  end
  return table.concat(parts)
end

function handlers.xread(args, keys)
  local options, ids = slice(args, 1, #args - 2 * #keys), slice(args, #args - #keys + 1)
  remove_block_option(options)
  local writes = lower(args[1]) == 'xreadgroup'
  local function read_stream(key, i)
    return try(unpack(concat(slice(options, 1), { key, ids[i] })))
  end
  if writes then
    -- Nothing may be delivered if any stream has an error. Reading such a stream changes nothing.
    check_all(scatter('XPENDING', keys, false, function(key, i)
      local valid = (ids[i] == '>' or find(ids[i], '^%d+%-?%d*$') and sub(ids[i], -1) ~= '-')
        and not is_error(try('XPENDING', key, find_group(options) or '', ids[i] == '>' and '-' or ids[i], '+', 1))
      return valid or read_stream(key, i)
    end))
  end
  local streams, by_name = {}, {}
  for _, reply in ipairs(check_all(scatter(args[1], keys, writes, read_stream))) do
    if reply then
      streams[#streams + 1], by_name[reply[1][1]] = reply[1], reply[1][2]
    end
  end
  if not streams[1] then
    return null(true)
  elseif top_level then
    return { client_reply = encode_streams(streams) }
  end
  return resp3 and { map = by_name } or streams
end
handlers.xreadgroup = handlers.xread
