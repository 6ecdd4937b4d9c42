-- Handlers for commands that have key names in their replies or among their options, or that refer to a database.

--#include ../refusal

function handlers.rejected(args)
  return refuse(try, "'" .. args[1]:lower() .. "' is not supported through Keyway in scripts that use databases 1 to 15 or key families")
end

-- The reply begins with a key.
function handlers.pop(args)
  local reply = run(args)
  if type(reply) == 'table' and reply[1] then
    reply[1] = to_client(reply[1])
  end
  return reply
end

-- XREAD and XREADGROUP. A group or a consumer can be named "streams".
function handlers.streams(args)
  local at = 2
  while at <= args.n and option(args[at]) ~= 'STREAMS' do
    at = at + (option(args[at]) == 'GROUP' and 3 or option(args[at]) == 'NOACK' and 1 or 2)
  end
  translate(args, at + 1, at + (args.n - at) / 2, 1)
  local reply = run(args)
  if type(reply) ~= 'table' then
    return reply
  elseif reply.map then
    local streams = {}
    for name, entries in pairs(reply.map) do
      streams[to_client(name)] = entries
    end
    reply.map = streams
  end
  for _, stream in ipairs(reply) do
    stream[1] = to_client(stream[1])
  end
  return reply
end

-- GEORADIUS and GEORADIUSBYMEMBER. A destination can be named "store".
function handlers.radius(args)
  local at = 6
  while at < args.n do
    if option(args[at]) == 'STORE' or option(args[at]) == 'STOREDIST' then
      at = at + 1
      args[at] = to_stored(args[at])
    end
    at = at + 1
  end
  return run(args)
end

--#if prefix
-- The nodes have only database 0. Replaces the number of the script's own database with that.
local function translate_database(args, at)
  if tostring(args[at]) == prefix:match('%d+') then
    args[at] = '0'
    return true
  end
  return not tostring(args[at]):find('^%d%d?$') -- the server reports an invalid number
end

function handlers.copy(args)
  for at = 4, args.n - 1 do
    if option(args[at]) == 'DB' and not translate_database(args, at + 1) then
      return refuse(try, 'Copying to another database is not supported through Keyway in scripts')
    end
  end
  return run(args)
end

function handlers.select(args)
  if not translate_database(args, 2) then
    return refuse(try, 'Selecting another database is not supported through Keyway in scripts')
  end
  return run(args)
end
--#end

--#if limits
-- XADD gets the family's `stream-maxlen`, unless it has its own limit. Its options end at the entry's ID.
function handlers.append(args)
  local limit, at = type(args[2]) == 'string' and stream_limit(to_client(args[2])), 3
  while limit and option(args[at]) and not args[at]:find('^[%d*]') do
    local word = option(args[at])
    limit = word ~= 'MAXLEN' and word ~= 'MINID' and limit
    at = at + (word == 'IDMP' and 3 or (word == 'IDMPAUTO' or word == 'LIMIT') and 2 or 1)
  end
  if limit and at + 2 <= args.n then
    return try(args[1], args[2], 'MAXLEN', '~', limit, unpack(args, 3, args.n))
  end
  return run(args)
end
--#end
