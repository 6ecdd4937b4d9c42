-- Runs a client's command, which arrives as a RESP frame.
--
-- A reply for the client is either a string of raw RESP, or a list with one Lua value that the server converts. An
-- empty list stands for a null.

local function build_frame(args)
  local parts = { '*' .. #args .. '\r\n' }
  for i, arg in ipairs(args) do
    parts[i + 1] = '$' .. #arg .. '\r\n' .. arg .. '\r\n'
  end
  return table.concat(parts)
end

local function null_array()
  return request.resp == 3 and '_\r\n' or '*-1\r\n'
end

local function run_in_resp3(words)
  --#include ../resp3
  return in_resp3(words, #words)
end

-- Without the module, the reply passes through Lua, which has no null array and no 64-bit integers.
local function run_without_module(args)
  local name = lower(args[1])
  if request.resp == 3 and sub(name, 1, 4) ~= 'incr' and sub(name, 1, 4) ~= 'decr' and name ~= 'hincrby' then
    return { run_in_resp3(args) }
  end
  local reply = try(unpack(args))
  if type(reply) == 'number' and math.abs(reply) >= 2 ^ 53 then
    if name == 'hincrby' then
      return ':' .. call('HGET', args[2], args[3]) .. '\r\n'
    elseif sub(name, 1, 4) == 'incr' or sub(name, 1, 4) == 'decr' then
      return ':' .. call('GET', args[2]) .. '\r\n'
    end
  elseif reply == false and (find(name, '^[lz]mpop$') or find(name, '^xread') or find(name, '^[lr]pop$') and args[3]) then
    return null_array()
  elseif name == 'geopos' and not is_error(reply) then
    local parts = { '*' .. #reply .. '\r\n' }
    for i, position in ipairs(reply) do
      parts[i + 1] = position and build_frame(position) or null_array()
    end
    return table.concat(parts)
  end
  return { reply }
end

-- A frame that is not an array is a reply that the proxy has determined in advance.
local function run_frame(frame, writes)
  if sub(frame, 1, 1) ~= '*' then
    return frame
  end
  if module_loaded then
    return call(writes and 'KW.CALL' or 'KW.CALL_RO', request.resp, frame)
  end
  return run_without_module(parse_frame(frame))
end
