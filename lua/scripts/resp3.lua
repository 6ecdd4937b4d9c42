-- Runs a command from a script on behalf of a RESP3 client.
--
-- Lua represents a RESP3 null as nil, which ends a list and disappears from a map. Commands whose replies can contain
-- nulls therefore run in RESP2, and their replies are reshaped. The script must return them with redis.setresp(2) in
-- effect, so that false becomes a null.

local function reshaper_for(command)
  local function unchanged(reply)
    return reply
  end

  local function each(convert)
    return function(list)
      for i = 1, #list do
        list[i] = list[i] and convert(list[i])
      end
      return list
    end
  end

  local function to_map(list)
    local map = {}
    for i = 1, #list, 2 do
      map[list[i]] = list[i + 1]
    end
    return { map = map }
  end

  local function to_double(text)
    return { double = tonumber(text) }
  end

  local function to_group(list)
    local group = to_map(list)
    if type(group.map.consumers) == 'table' then
      each(to_map)(group.map.consumers)
    end
    return group
  end

  local function to_stream_info(list)
    if type(list[1]) ~= 'string' then
      return each(to_group)(list)
    end
    local stream = to_map(list)
    if type(stream.map.groups) == 'table' then
      each(to_group)(stream.map.groups)
    end
    return stream
  end

  local function to_streams(list)
    local map = {}
    for _, stream in ipairs(list) do
      map[stream[1]] = stream[2]
    end
    return { map = map }
  end

  local same_shape = ' argetrange arlastitems armget bitfield bitfield_ro geohash '
    .. 'hgetdel hgetex hmget mget sort sort_ro xclaim xpending '
  if string.find(same_shape, ' ' .. command .. ' ', 1, true) then
    return unchanged
  end
  local reshapers = { zmscore = each(to_double), geopos = each(each(to_double)), xreadgroup = to_streams, xinfo = to_stream_info }
  return reshapers[command]
end

-- Like redis.pcall(unpack(args, 1, count)). Pass `is_result` if the script returns the reply as it is.
local function in_resp3(args, count, is_result)
  local reshape = reshaper_for(string.lower(args[1]))
  redis.setresp(reshape and 2 or 3)
  local reply = redis.pcall(unpack(args, 1, count))
  if is_result and not reshape and type(reply) == 'boolean' then
    return reply -- RESP3 stays in effect, so that the client receives a boolean
  end
  redis.setresp(2)
  if reshape and type(reply) == 'table' and not reply.err and not reply.ok then
    return reshape(reply)
  end
  return reply
end
