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

-- Runs a command for this database alone (base/database_selector.h). That fails on a node without the module.
local function run_selected(args)
  args[args.n + 1] = 'KW.DB:' .. prefix
  return try(unpack(args, 1, args.n + 1))
end

local function is_error(reply)
  return type(reply) == 'table' and reply.err
end

-- The module finds a distributed database by the pattern.
local function run_listing(args)
  local reply = prefix:sub(1, 1) == '{' and run_selected(args)
  return reply and not reply.err and reply or run(args)
end

local function list_all()
  return run_listing({ 'KEYS', prefix .. '*', n = 2 })
end

function handlers.dbsize(args)
  if args.n > 1 then
    return try(args[1], '') -- the server's error; the script's own argument could be a selector
  end
  local size = run_selected(args)
  if not is_error(size) then
    return size
  end
  local names = list_all()
  return names.err and names or #names
end

function handlers.randomkey(args)
  if args.n > 1 then
    return try(args[1], '')
  end
  local name = run_selected(args)
  if not is_error(name) then
    return name and to_client(name)
  end
  local names = list_all()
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
  local names = list_all()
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
local run_listing = run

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
  if args.n ~= 2 then
    return try(args[1])
  end
  local pattern = args[2]
  args[2] = widen(pattern)
  local names = run_listing(args)
  return names.err and names or matching_names(names, pattern)
end

function handlers.scan(args)
  local pattern
  for at = 3, args.n - 1, 2 do
    if option(args[at]) == 'MATCH' then
      pattern, args[at + 1] = args[at + 1], widen(args[at + 1])
    end
  end
  if args.n % 2 == 1 then
    args[args.n] = args.n > 1 and '' or args[1] -- a syntax error either way, but not a selector
    return run(args)
  elseif not pattern then
    args[args.n + 1], args[args.n + 2], args.n = 'MATCH', widen('*'), args.n + 2
  end
  local reply = run_listing(args)
  reply[2] = reply[2] and matching_names(reply[2], pattern or '*')
  return reply
end
