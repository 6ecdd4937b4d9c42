-- Handlers for commands on the entire database. With families, DBSIZE and FLUSHDB need none.

--#if prefix
-- Returns the node's pattern for a client's pattern.
local widen = to_stored

-- Returns the client's names for those stored names that match the client's pattern.
local function matching_names(names)
  for i, name in ipairs(names) do
    names[i] = to_client(name)
  end
  return names
end

function handlers.dbsize(args)
  local names = args.n == 1 and try('KEYS', prefix .. '*') or run(args)
  return names.err and names or #names
end

function handlers.randomkey(args)
  local names = args.n == 1 and try('KEYS', prefix .. '*') or run(args)
  if names.err then
    return names
  elseif names[1] then
    return to_client(names[math.random(#names)])
  end
  return try('GET', prefix) -- a null in the script's protocol
end

function handlers.flushdb(args)
  if args.n > 2 or args.n == 2 and option(args[2]) ~= 'SYNC' and option(args[2]) ~= 'ASYNC' then
    return { err = 'ERR syntax error' }
  end
  -- The module flushes a distributed database without cutting a transaction in half.
  if prefix:sub(1, 1) == '<' then
    return try('FLUSHDB', prefix)
  end
  local names = try('KEYS', prefix .. '*')
  names[1] = names[1] or prefix -- a read-only script must fail even if the database is empty
  for _, name in ipairs(names) do
    local reply = try('UNLINK', name)
    if type(reply) == 'table' then
      return reply
    end
  end
  return names.err and names or { ok = 'OK' }
end
--#end

--#if families
-- A stored name can have braces anywhere, so the node's pattern only requires the first and last few characters, in order.
local function widen(pattern)
  if type(pattern) ~= 'string' and type(pattern) ~= 'number' then
    return pattern
  end
  local literal = tostring(pattern):match('^[^[\\]*'):gsub('[*?]', '')
  return '*' .. (#literal > 12 and literal:sub(1, 6) .. literal:sub(-6) or literal):gsub('.', '%0*')
end

local function matching_names(names, glob)
  local pattern, matches = convert_glob(tostring(glob)), {}
  for _, stored in ipairs(names) do
    local name = to_client(stored)
    matches[#matches + 1] = name:find(pattern) and name or nil
  end
  return matches
end

function handlers.randomkey(args)
  local name = run(args)
  return type(name) == 'string' and to_client(name) or name
end
--#end

function handlers.keys(args)
  local pattern = args[2]
  args[2] = widen(pattern)
  local names = run(args)
  return names.err and names or matching_names(names, pattern)
end

function handlers.scan(args)
  local pattern
  for at = 3, args.n - 1, 2 do
    if option(args[at]) == 'MATCH' then
      pattern, args[at + 1] = args[at + 1], widen(args[at + 1])
    end
  end
  if not pattern and args.n % 2 == 0 then
    args[args.n + 1], args[args.n + 2], args.n = 'MATCH', widen('*'), args.n + 2
  end
  local reply = run(args)
  reply[2] = reply[2] and matching_names(reply[2], pattern or '*')
  return reply
end
