-- Commands that no single node can run, written in terms of journaled calls.
--
-- A value is copied between slots only if the command itself copies or combines entire values. Handlers run in RESP2.
-- They are created on demand, because most scripts need none of them.

-- `top_level` is true for a client's own command, and false for a call from a script.
local function create_emulator(top_level)
  local handlers = {}
  local resp3 = (top_level and request.resp or hop.resp) == 3
  local WRONGTYPE = { err = 'WRONGTYPE Operation against a key holding the wrong kind of value' }
  local SYNTAX_ERROR = { err = 'ERR syntax error' }

  -- Helpers -------------------------------------------------------------------------------------------------------

  local function check(reply)
    if is_error(reply) then
      error({ reply = reply })
    end
    return reply
  end

  local function check_all(replies)
    for _, reply in ipairs(replies) do
      check(reply)
    end
    return replies
  end

  -- Converts an error that pcall() has caught to a reply.
  local function error_reply(failure)
    if type(failure) == 'table' then
      return failure.reply or failure
    end
    return { err = find(failure, '^%u+ ') and failure or 'ERR ' .. failure }
  end

  local function read(name, key, ...)
    return check(invoke(name, key, nil, false, try, name, key, ...))
  end

  local function write(name, key, ...)
    return check(invoke(name, key, nil, true, try, name, key, ...))
  end

  local function for_each_key(name, keys, writes)
    return check_all(scatter(name, keys, writes, function(key)
      return try(name, key)
    end))
  end

  -- Runs a command on this node, and returns its reply in the caller's protocol.
  local function run_for_caller(args, writes)
    if top_level then
      return { client_reply = run_frame(build_frame(args), writes) }
    end
    redis.setresp(hop.resp)
    local reply = try(unpack(args))
    redis.setresp(2)
    return reply
  end

  local function null(is_array)
    if top_level then
      return is_array and { client_reply = null_array() } or false
    elseif not resp3 then
      return false
    end
  end

  local function slice(list, first, last)
    local part = {}
    for i = first, last or #list do
      part[#part + 1] = list[i]
    end
    return part
  end

  local function concat(list, more)
    for _, value in ipairs(more) do
      list[#list + 1] = value
    end
    return list
  end

  local function sum(numbers)
    local total = 0
    for _, number in ipairs(numbers) do
      total = total + number
    end
    return total
  end

  -- Strings and key names -----------------------------------------------------------------------------------------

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

  -- Lists, sets and sorted sets -----------------------------------------------------------------------------------

  -- Returns the types of a source and a destination. Whichever shard the command starts on can make progress.
  local function types_of(keys)
    local types = for_each_key('TYPE', keys, false)
    return types[1].ok, types[2].ok
  end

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

  -- Streams -------------------------------------------------------------------------------------------------------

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

  -- Commands that copy values -------------------------------------------------------------------------------------

  -- Calls action(name_for), where name_for(payload) returns a temporary key in the slot that holds the DUMP payload.
  -- The temporary keys are replicated only if a replicated command uses them.
  local function with_temporary_keys(slot, replicated, action)
    local names = {}
    local function name_for(payload)
      names[#names + 1] = slot .. 'tmp:' .. #names + 1
      if payload then
        check(try('RESTORE', names[#names], 0, payload, 'REPLACE'))
      end
      return names[#names]
    end
    require_writing(slot)
    redis.set_repl(replicated and redis.REPL_ALL or redis.REPL_NONE)
    local succeeded, reply = pcall(action, name_for)
    for _, name in ipairs(names) do
      call('UNLINK', name)
    end
    redis.set_repl(redis.REPL_ALL)
    if succeeded then
      return reply
    end
    return error_reply(reply)
  end

  local function size_of(key)
    return call('MEMORY', 'USAGE', key) or 0
  end

  -- Returns the value as a DUMP payload, or false if the key does not exist.
  local function dump(key, name)
    local size = size_of(key)
    if size > tonumber(request.max_bytes) then
      return {
        err = format("CROSSSLOT This command would copy %d bytes of '%s' to another slot, which exceeds "
          .. "'cross-slot-max-bytes'. Give the keys a common hash tag.", size, type(name) == 'string' and name or key),
      }
    end
    return call('DUMP', key)
  end

  -- Returns the expiry time as a string, because a Lua number has only 53 bits.
  local function expiry_of(key)
    if module_loaded then
      return match(call('KW.CALL_RO', 2, build_frame({ 'PEXPIRETIME', key })), '%-?%d+')
    end
    local expiry = call('PEXPIRETIME', key)
    return expiry < 2 ^ 63 and format('%.0f', expiry) or '9223372036854775807'
  end

  local function copy_value(source, destination, finish)
    local value = invoke('DUMP', source, nil, false, function()
      local payload = dump(source)
      return is_error(payload) and payload or payload and { payload, expiry_of(source) }
    end)
    return check(value) and check(invoke('RESTORE', destination, nil, true, with_temporary_keys, slot_of(destination), true,
      function(name_for)
        local copy, expiry, soon = name_for(value[1]), value[2], now_ms() + 1
        if expiry ~= '-1' then
          call('PEXPIREAT', copy, tonumber(expiry) > soon and expiry or format('%.0f', soon))
        end
        return finish(copy)
      end))
  end

  -- The source is removed last, because RESTORE fails if the destination runs an older server version.
  function handlers.rename(args, keys)
    local only_if_new = lower(args[1]) == 'renamenx'
    local source, destination = types_of(keys)
    check(source == 'none' and { err = 'ERR no such key' })
    if only_if_new and destination ~= 'none' then
      return 0
    end
    copy_value(keys[1], keys[2], function(copy)
      return try('RENAME', copy, keys[2])
    end)
    check(invoke('RENAME', keys[1], nil, true, with_temporary_keys, slot_of(keys[1]), true, function(name_for)
      return try('RENAME', keys[1], name_for())
    end))
    return only_if_new and 1 or { ok = 'OK' }
  end
  handlers.renamenx = handlers.rename

  function handlers.copy(args, keys)
    local replace, i = false, 4
    while args[i] do
      local word = lower(args[i])
      check(word ~= 'replace' and not (word == 'db' and args[i + 1] == '0') and SYNTAX_ERROR)
      replace, i = replace or word == 'replace', i + (word == 'db' and 2 or 1)
    end
    local source, destination = types_of(keys)
    if source == 'none' or destination ~= 'none' and not replace then
      return 0
    end
    return copy_value(keys[1], keys[2], function(copy)
      return try('COPY', copy, keys[2], 'REPLACE')
    end)
  end

  -- Returns the positions of the keys in `args`. Another argument can have the same text as a key.
  local function key_positions(args, keys)
    local surplus, positions = {}, {}
    for _, key in ipairs(keys) do
      surplus[key] = (surplus[key] or 0) - 1
    end
    for i = 2, #args do
      surplus[args[i]] = surplus[args[i]] and surplus[args[i]] + 1
    end
    for i = 2, #args do
      local text = args[i]
      local is_key = surplus[text] == 0
      if surplus[text] and not is_key then
        args[i] = 'keyway:{marker}'
        for _, key in ipairs(query_keys(args)) do
          is_key = is_key or key == args[i]
        end
        args[i] = text
      end
      positions[#positions + 1] = is_key and i or nil
    end
    return positions
  end

  -- Every command that takes an unlimited number of inputs has its destination first.
  local function written_keys(args)
    if #args > MAX_UNPACK then
      return { query_keys(args)[1] }
    end
    local keys = {}
    for _, entry in ipairs(try('COMMAND', 'GETKEYSANDFLAGS', unpack(args))) do
      keys[#keys + 1] = entry[2][1].ok ~= 'RO' and entry[1] or nil
    end
    return keys
  end

  -- For a command that stores part of one sorted set: computes the result next to the source, and copies only that.
  local function store_range(args, keys)
    local destination = written_keys(args)[1]
    local source = keys[1] == destination and keys[2] or keys[1]
    local payload = check(invoke(args[1], source, nil, false, with_temporary_keys, slot_of(source), false, function(name_for)
      local result, local_args = name_for(), slice(args, 1)
      for _, i in ipairs(key_positions(args, keys)) do
        local_args[i] = args[i] == source and source or result
      end
      check(try(unpack(local_args)))
      return dump(result, destination)
    end))
    return invoke('ZRANGESTORE', destination, nil, true, with_temporary_keys, slot_of(destination), true, function(name_for)
      return try('ZRANGESTORE', destination, name_for(payload), 0, -1)
    end)
  end
  handlers.zrangestore, handlers.geosearchstore = store_range, store_range
  handlers.georadius, handlers.georadiusbymember = store_range, store_range

  -- Returns the index of the input that bounds the result of an intersection or a difference, if the command is one.
  local function bounding_input(name, inputs, sizes)
    if find(name, '^[sz]diff') then
      return 1
    elseif find(name, '^[sz]inter') then
      local smallest = 1
      for i = 2, #inputs do
        smallest = sizes[i] < sizes[smallest] and i or smallest
      end
      return smallest
    end
  end

  -- Returns a DUMP payload with only those members of `key` that are also in the payload `bound`.
  local function dump_intersection(name, key, bound)
    return with_temporary_keys(slot_of(key), false, function(name_for)
      local result = name_for()
      if sub(name, 1, 1) == 's' then
        check(try('SINTERSTORE', result, key, name_for(bound)))
      else
        check(try('ZINTERSTORE', result, 2, key, name_for(bound), 'WEIGHTS', 1, 0))
      end
      return dump(result, key)
    end)
  end

  -- Returns a table from each input outside `slot` to its DUMP payload.
  local function fetch_inputs(name, inputs, sizes, slot)
    local bound = bounding_input(name, inputs, sizes)
    local remote, is_large, any_large = {}, {}, false
    for i, key in ipairs(inputs) do
      if slot_of(key) ~= slot then
        remote[#remote + 1] = key
        is_large[key] = bound and sizes[i] > 4 * sizes[bound] + 4096
        any_large = any_large or is_large[key]
      end
    end
    local bound_payload = any_large and check(invoke('DUMP', inputs[bound], nil, false, dump, inputs[bound]))
    local payloads = {}
    for i, payload in ipairs(check_all(scatter('DUMP', remote, false, function(key)
      if is_large[key] then
        return dump_intersection(name, key, bound_payload)
      end
      return dump(key)
    end))) do
      payloads[remote[i]] = payload
    end
    return payloads
  end

  -- Any other command runs in one slot, on temporary copies of the inputs from the other slots. That slot is the
  -- destination's. Without a destination, it is the slot of the bounding input or else of the largest one.
  local function run_on_copies(args, keys, writes)
    local name, outputs = lower(args[1]), writes and written_keys(args) or {}
    if not share_slot(outputs) then
      return { err = "CROSSSLOT Cannot run '" .. name .. "' across slots, because it writes to several keys." }
    end
    local inputs = slice(keys, find(name, 'store$') and 2 or 1)
    local sizes = scatter('MEMORY', inputs, false, size_of)
    check_all(sizes)
    local anchor = bounding_input(name, inputs, sizes) or 1
    for i = 2, bounding_input(name, inputs, sizes) and 1 or #inputs do
      anchor = sizes[i] > sizes[anchor] and i or anchor
    end
    local anchor_key = outputs[1] or inputs[anchor]
    local slot = slot_of(anchor_key)
    local payloads = fetch_inputs(name, inputs, sizes, slot)
    local local_keys = {}
    for _, key in ipairs(keys) do
      local_keys[#local_keys + 1] = payloads[key] == nil and key or nil
    end
    return invoke(name, anchor_key, local_keys, writes, with_temporary_keys, slot, writes, function(name_for)
      local local_args = slice(args, 1)
      for _, i in ipairs(key_positions(args, keys)) do
        local_args[i] = payloads[args[i]] == nil and args[i] or name_for(payloads[args[i]])
      end
      return run_for_caller(local_args, writes)
    end)
  end

  -- SORT ----------------------------------------------------------------------------------------------------------

  -- `plain` gets the options that the node accepts in cluster mode.
  local function parse_sort(args)
    local sort, i = { get = {}, plain = {} }, 3
    while args[i] do
      local word, value = lower(args[i]), args[i + 1]
      local count = word == 'limit' and 3 or (word == 'by' or word == 'get' or word == 'store') and 2 or 1
      check(not args[i + count - 1] and SYNTAX_ERROR)
      if word == 'get' then
        sort.get[#sort.get + 1] = value
      elseif word == 'store' and lower(args[1]) == 'sort' then
        sort.destination = value
      elseif word == 'by' and find(value, '*', 1, true) then
        sort.by = value
      else
        concat(sort.plain, slice(args, i, i + count - 1))
        sort.unsorted, sort.alpha = sort.unsorted or word == 'by', sort.alpha or word == 'alpha'
        sort.descending = word == 'desc' or word ~= 'asc' and sort.descending
        sort.limit = word == 'limit' and { tonumber(value), tonumber(args[i + 2]) } or sort.limit
      end
      i = i + count
    end
    return sort
  end

  -- Returns the values that a BY or GET pattern selects for the elements, with false for those that are missing.
  local function look_up(pattern, elements)
    local prefix, suffix = match(pattern, '^([^*]*)%*(.*)')
    local name_end, field = match(suffix or '', '^(.-)%->(.+)')
    local keys, values = {}, {}
    for i, element in ipairs(elements) do
      keys[i] = prefix and prefix .. element .. (name_end or suffix)
      values[i] = pattern == '#' and element
    end
    for i, value in ipairs(scatter('GET', keys, false, function(key)
      return not is_internal(key) and (field and try('HGET', key, field) or not field and try('GET', key))
    end)) do
      values[i] = type(value) == 'string' and value
    end
    return values
  end

  local function sort_by_pattern(key, sort)
    read('SORT_RO', key, unpack(concat(slice(sort.plain, 1), { 'BY', 'nosort', 'LIMIT', '0', '0' }))) -- checks the options
    local elements = read('SORT_RO', key, 'BY', 'nosort')
    local weights = {}
    for i, weight in ipairs(look_up(sort.by, elements)) do
      if not sort.alpha then
        weight = tonumber(weight and weight ~= '' and weight or 0)
        check((not weight or weight ~= weight) and { err = "ERR One or more scores can't be converted into double" })
      end
      weights[elements[i]] = weight
    end
    table.sort(elements, function(a, b)
      if sort.descending then
        a, b = b, a
      end
      if weights[a] == weights[b] then
        return a < b
      end
      return not weights[a] or weights[b] and weights[a] < weights[b]
    end)
    local offset, count = math.max(sort.limit and sort.limit[1] or 0, 0), sort.limit and sort.limit[2] or -1
    return slice(elements, offset + 1, count >= 0 and math.min(offset + count, #elements) or #elements)
  end

  function handlers.sort(args, keys)
    local sort = parse_sort(args)
    local result = sort.by and not sort.unsorted and sort_by_pattern(keys[1], sort)
      or read('SORT_RO', keys[1], unpack(sort.plain))
    if sort.get[1] then
      local elements = result
      result = {}
      for column, pattern in ipairs(sort.get) do
        for row, value in ipairs(look_up(pattern, elements)) do
          result[(row - 1) * #sort.get + column] = value or sort.destination and '' or null()
        end
      end
    end
    if not sort.destination then
      return result
    end
    return invoke('SORT', sort.destination, nil, true, with_temporary_keys, slot_of(sort.destination), true, function(name_for)
      local list = name_for()
      for i = 1, #result, MAX_UNPACK do
        call('RPUSH', list, unpack(result, i, math.min(i + MAX_UNPACK - 1, #result)))
      end
      return try('SORT', list, 'BY', 'nosort', 'STORE', sort.destination)
    end)
  end
  handlers.sort_ro = handlers.sort

  -- Commands for the entire database ------------------------------------------------------------------------------

  -- Returns one internal key for each shard. A call on such a key runs on that shard.
  local function shard_keys()
    return invoke('CLUSTER', nil, nil, false, function()
      local keys, seen = {}, {}
      for _, range in ipairs(call('CLUSTER', 'SLOTS')) do
        local node_id = range[3][3]
        keys[#keys + 1], seen[node_id] = not seen[node_id] and slot_with_number(range[1]) .. 'shard' or nil, true
      end
      return keys
    end)
  end

  -- Returns the prefix of the numbered database that the stored name belongs to, or false for database 0.
  local function database_of(name)
    local prefix = match(name, '^[{<]db%w+[}>]')
    return prefix and find(DATABASE_PREFIXES, prefix, 1, true) and prefix or false
  end

  -- Scripts in other databases pass a pattern that starts with their database's prefix.
  local function visible(names, pattern)
    local database, result = database_of(pattern), {}
    for _, name in ipairs(names) do
      result[#result + 1] = database_of(name) == database and not is_internal(name) and name or nil
    end
    return result
  end

  function handlers.keys(args)
    local names = {}
    for _, part in ipairs(check_all(scatter('KEYS', shard_keys(), false, function()
      return visible(call('KEYS', args[2]), args[2])
    end))) do
      concat(names, part)
    end
    return names
  end

  function handlers.scan(args)
    check(not find(args[2], '^%d+$') and { err = 'ERR invalid cursor' })
    local shards, cursor, pattern = shard_keys(), tonumber(args[2]), '*'
    for i = 3, #args - 1, 2 do
      pattern = lower(args[i]) == 'match' and args[i + 1] or pattern
    end
    local shard = cursor % #shards
    local page = check(invoke('SCAN', shards[shard + 1], nil, false, function()
      local reply = try('SCAN', format('%.0f', (cursor - shard) / #shards), unpack(args, 3))
      return reply.err and reply or { tonumber(reply[1]), visible(reply[2], pattern) }
    end))
    return { format('%.0f', page[1] > 0 and page[1] * #shards + shard or (shard + 1) % #shards), page[2] }
  end

  -- On a large shard, the count is an estimate that takes constant time.
  local function local_size()
    local size = call('DBSIZE')
    if size <= 10000 then
      return #visible(call('KEYS', '*'), '*')
    end
    for prefix in string.gmatch(DATABASE_PREFIXES, '{%w+}') do
      size = size - call('CLUSTER', 'COUNTKEYSINSLOT', call('CLUSTER', 'KEYSLOT', prefix))
    end
    return size
  end

  function handlers.dbsize()
    return sum(check_all(scatter('DBSIZE', shard_keys(), false, local_size)))
  end

  function handlers.randomkey()
    local names = {}
    for _, name in ipairs(check_all(scatter('RANDOMKEY', shard_keys(), false, function()
      for _ = 1, 100 do
        local name = visible({ call('RANDOMKEY') or nil }, '*')[1]
        if name then
          return name
        end
      end
      return visible(call('KEYS', '*'), '*')[1] or false
    end))) do
      names[#names + 1] = name or nil
    end
    return names[1] and names[invoke('random', nil, nil, false, math.random, #names)] or null()
  end

  -- The node's own FLUSHDB would also delete the locks. Keys that another transaction has locked are left to it.
  function handlers.flushdb(args)
    check((args[3] or args[2] and not find(lower(args[2]), '^a?sync$')) and SYNTAX_ERROR)
    local all_databases = lower(args[1]) == 'flushall'
    check_all(scatter(args[1], shard_keys(), true, function()
      for _, name in ipairs(call('KEYS', '*')) do
        if not is_internal(name) and (all_databases or not database_of(name)) then
          local owner = probe(slot_of(name)) and lock_of(slot_of(name), name)
          if not owner or owner == request.id and acquire(name) then
            try('UNLINK', name)
          end
        end
      end
      return true
    end))
    forget_list_lengths()
    return { ok = 'OK' }
  end
  handlers.flushall = handlers.flushdb

  return function(args, keys, writes)
    local succeeded, reply = pcall(handlers[lower(args[1])] or run_on_copies, args, keys, writes)
    if hop.suspended then
      error(SUSPENDED, 0)
    elseif succeeded then
      return reply
    end
    return error_reply(reply)
  end
end

local DATABASE_COMMANDS = ' keys scan dbsize randomkey flushdb flushall '

-- Returns whether a node would reject or misinterpret the command although its keys share a slot.
local function needs_emulation(args, spec)
  local name = lower(args[1])
  if name == 'sort' or name == 'sort_ro' then
    for i = 3, #args - 1 do
      local word = lower(args[i])
      if word == 'get' or word == 'by' and find(args[i + 1], '*', 1, true) then
        return true
      end
    end
    return false
  end
  local arity = find(DATABASE_COMMANDS, ' ' .. name .. ' ', 1, true) and tonumber(match(spec, '^%a (%S+)'))
  return arity and (#args == arity or arity < 0 and #args >= -arity)
end
