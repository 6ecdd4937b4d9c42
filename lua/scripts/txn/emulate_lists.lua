-- Handlers for commands that move or pop the elements of lists, sets and sorted sets.

-- The push comes last, so that clients that are blocked on the destination keep their places.
local function move_element(keys, from, to)
  local prefixes = { left = 'L', right = 'R' }
  check(not (prefixes[from] and prefixes[to]) and SYNTAX_ERROR)
  local source, destination = types_of(keys)
  if source == 'none' then
    return null()
  end
  check((source ~= 'list' or destination ~= 'list' and destination ~= 'none') and WRONGTYPE)
  local element = write(prefixes[from] .. 'POP', keys[1])
  write(prefixes[to] .. 'PUSH', keys[2], element)
  return element
end

function handlers.lmove(args, keys)
  return move_element(keys, lower(args[4]), lower(args[5]))
end

function handlers.rpoplpush(_, keys)
  return move_element(keys, 'right', 'left')
end

function handlers.smove(args, keys)
  local source, destination = types_of(keys)
  if source == 'none' then
    return 0
  end
  check((source ~= 'set' or destination ~= 'set' and destination ~= 'none') and WRONGTYPE)
  if write('SREM', keys[1], args[4]) == 0 then
    return 0
  end
  write('SADD', keys[2], args[4])
  return 1
end

local function first_existing(keys)
  for i, exists in ipairs(for_each_key('EXISTS', keys, false)) do
    if exists == 1 then
      return keys[i]
    end
  end
end

function handlers.lmpop(args, keys)
  local key = first_existing(keys) or keys[#keys]
  return invoke(args[1], key, nil, true, run_for_caller, concat({ args[1], '1', key }, slice(args, 3 + #keys)), true)
end
handlers.zmpop = handlers.lmpop

-- Blocking commands do not block in a transaction or a script.
local function remove_timeout(args, index)
  local seconds = tonumber(table.remove(args, index))
  check(not seconds and { err = 'ERR timeout is not a float or out of range' })
  check(seconds < 0 and { err = 'ERR timeout is negative' })
  args[1] = sub(lower(args[1]), 2)
end

function handlers.blmove(args, keys)
  remove_timeout(args, #args)
  if share_slot(keys) then
    return invoke(args[1], keys[1], keys, true, run_for_caller, args, true)
  end
  return handlers[args[1]](args, keys)
end
handlers.brpoplpush = handlers.blmove

function handlers.blmpop(args, keys)
  remove_timeout(args, 2)
  return handlers.lmpop(args, keys)
end
handlers.bzmpop = handlers.blmpop

function handlers.blpop(args, keys)
  remove_timeout(args, #args)
  local key = first_existing(keys)
  if not key then
    return null(true)
  end
  local popped = write(args[1], key)
  if type(popped) == 'string' then
    return { key, popped }
  end
  return { key, popped[1], resp3 and { double = tonumber(popped[2]) } or popped[2] }
end
handlers.brpop, handlers.bzpopmin, handlers.bzpopmax = handlers.blpop, handlers.blpop, handlers.blpop
