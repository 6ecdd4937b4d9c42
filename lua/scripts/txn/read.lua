-- One hop of a read-only command across slots, on a node without the module. The coordinator is watching the keys.
--
-- Each hop reads its shard's keys. The last one restores copies of the others next to its largest key, and runs the command.
-- XREAD reads each stream where it is instead. The reply has the form of that of hop.lua.
--
-- ARGV[1] is a sequence of bulk strings: the protocol version, 'cross-slot-max-bytes', and three lists with a count in front.
-- These are the command, the position of each key with a hash tag of its slot if that is local, and the earlier hops' values.
-- A request that is too long for one argument continues from ARGV[3] on.

local try, request, offset = redis.pcall, ARGV[1] .. table.concat(ARGV, '', 3), 1

local function take()
  local length, first = string.match(request, '^%$(%d+)\r\n()', offset)
  offset = first + length + 2
  return string.sub(request, first, offset - 3)
end

local function take_list()
  local list = {}
  for i = 1, take() do
    list[i] = take()
  end
  return list
end

local function bulk(text)
  return '$' .. #text .. '\r\n' .. text .. '\r\n'
end

local function is_error(reply)
  return type(reply) == 'table' and reply.err
end

local is_resp3, max_bytes = take() == '3', tonumber(take())
local argv, places, segments = take_list(), take_list(), take_list()
local FINISHED = bulk('OK') .. ':0\r\n*1\r\n%s' .. bulk('') .. bulk('') .. '*0\r\n' .. bulk('')

local function finish(result)
  return { string.format(FINISHED, ':1\r\n'), { result } }
end

if #argv > 7000 then -- unpack() has a limit
  return finish({ err = "CROSSSLOT A command on several slots can have only 7,000 arguments. Add 'loadmodule' for keyway.so to the nodes." })
end

local function encode(value)
  if type(value) ~= 'table' then
    return type(value) == 'string' and bulk(value) or string.format(':%.0f\r\n', value)
  end
  local parts = { '*' .. #value .. '\r\n' }
  for i, element in ipairs(value) do
    parts[i + 1] = encode(element)
  end
  return table.concat(parts)
end

local function read_stream(index)
  local command = {}
  for i = 1, places[1] - 1 do
    local is_block = string.lower(argv[i]) == 'block' or i > 1 and string.lower(argv[i - 1]) == 'block'
    command[#command + 1] = not is_block and argv[i] or nil
  end
  command[#command + 1], command[#command + 2] = argv[index], argv[index + #places / 2]
  local reply = try(unpack(command))
  return is_error(reply) and reply or reply and (is_resp3 and encode(reply[1][1]) .. encode(reply[1][2]) or encode(reply[1]))
end

local function dump(index)
  local size = try('MEMORY', 'USAGE', argv[index]) or 0
  local text = "CROSSSLOT This command would copy %d bytes of '%s' to another slot, which exceeds 'cross-slot-max-bytes'. "
  return size > max_bytes and { err = string.format(text .. 'Give the keys a common hash tag.', size, argv[index]) } or try('DUMP', argv[index])
end

-- Find the local keys, and the next one on another shard.
local is_xread = string.lower(argv[1]) == 'xread'
local values, here, wanted, anchor, largest = {}, {}, nil, nil, -1
for _, segment in ipairs(segments) do
  for index, value in pairs(cmsgpack.unpack(segment)) do
    values[tonumber(index)] = value
  end
end
for i = 1, #places, 2 do
  local index, tag = tonumber(places[i]), places[i + 1]
  if tag ~= '' then
    local size = try('MEMORY', 'USAGE', argv[index]) or 0
    if is_error(size) or try('MEMORY', 'USAGE', 'keyway:{' .. tag .. '}tmp:0') then
      return bulk('MOVED') -- the node rejects a missing key in a slot that it does not own or is migrating
    end
    here[index], anchor, largest = tag, size > largest and tag or anchor, math.max(size, largest)
  elseif values[index] == nil then
    wanted = wanted or argv[index]
  end
end

local segment = {}
for index, tag in pairs(here) do
  if is_xread or wanted or tag ~= anchor then
    values[index] = (is_xread and read_stream or dump)(index)
    segment[tostring(index)] = values[index]
    if is_error(values[index]) then
      return finish(values[index])
    end
  end
end
if wanted then
  return bulk('OK') .. ':0\r\n*0\r\n' .. bulk('') .. bulk('') .. '*0\r\n' .. bulk(cmsgpack.pack(segment)) .. bulk(wanted)
end

if is_xread then
  local streams = {}
  for i = 1, #places, 2 do
    streams[#streams + 1] = values[tonumber(places[i])] or nil
  end
  local reply = (is_resp3 and '%' or '*') .. #streams .. '\r\n' .. table.concat(streams)
  local before, after = string.match(FINISHED, '^(.*)%%s(.*)')
  return before .. bulk(streams[1] and reply or is_resp3 and '_\r\n' or '*-1\r\n') .. after
end

--#include ../resp3
local reply
redis.set_repl(redis.REPL_NONE)
for index, payload in pairs(values) do
  argv[index] = 'keyway:{' .. anchor .. '}tmp:' .. index
  reply = reply or payload and is_error(try('RESTORE', argv[index], 0, payload, 'REPLACE'))
end
reply = reply and { err = reply } or is_resp3 and in_resp3(argv, #argv) or not is_resp3 and try(unpack(argv))
for index in pairs(values) do
  try('UNLINK', argv[index])
end
return finish(reply)
