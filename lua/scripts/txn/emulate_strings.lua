-- Handlers for commands on several strings or key names.

for name, writes in pairs({ del = true, unlink = true, exists = false, touch = false }) do
  handlers[name] = function(_, keys)
    return sum(for_each_key(name, keys, writes))
  end
end

function handlers.mget(_, keys)
  local values = for_each_key('MGET', keys, false)
  for i = 1, #keys do
    values[i] = values[i][1] or null()
  end
  return values
end

-- The keys and values start at args[first].
local function set_all(args, keys, first, options)
  check_all(scatter('SET', keys, true, function(key, i)
    return try('SET', key, args[first + 2 * i - 1], unpack(options))
  end))
end

local function check_pairs(args)
  check(#args % 2 == 0 and { err = "ERR wrong number of arguments for '" .. lower(args[1]) .. "' command" })
end

function handlers.mset(args, keys)
  check_pairs(args)
  set_all(args, keys, 2, {})
  return { ok = 'OK' }
end

function handlers.msetnx(args, keys)
  check_pairs(args)
  if sum(for_each_key('EXISTS', keys, false)) > 0 then
    return 0
  end
  set_all(args, keys, 2, {})
  return 1
end

function handlers.msetex(args, keys)
  local options, required = {}, nil
  for i = 3 + 2 * #keys, #args do
    local word = lower(args[i])
    if word == 'nx' or word == 'xx' then
      check(required and required ~= (word == 'nx' and 0 or #keys) and SYNTAX_ERROR)
      required = word == 'nx' and 0 or #keys
    else
      check(word == 'get' and SYNTAX_ERROR)
      options[#options + 1] = args[i]
    end
  end
  if required and sum(for_each_key('EXISTS', keys, false)) ~= required then
    return 0
  end
  set_all(args, keys, 3, options)
  return 1
end
