-- Lets a loop over many keys take a few hops per shard, instead of one per key.
--
-- When such a loop is suspended, the hop guesses its next keys, locks the local ones, and prefetches the reads that the
-- last iteration has made. A later hop on any shard uses such a reply, unless the script has written to the key since.
-- A prefetched read also determines the reply of some writes, which are then deferred until a hop reaches their shard.
-- A wrong guess costs only time. The journal indexes a prefetched read by its arguments instead of its position, and
-- stores the position in the name field.

local MAX_ITERATION_CALLS = 32
local LOOKAHEAD = 8 -- iterations for each call so far, because the loop may end early
local MAX_LOOKAHEAD = 10000
local MAX_PREFETCHED_BYTES = 4000000 -- per hop
local STRIDES = { -1, 2, 1 } -- the last one that fits wins
local NONE = {}

local last_write = {} -- positions, by key
local prefetched_bytes = 0
local keys_at, reads_at, writes_at = {}, {}, {} -- by position

-- Writes ----------------------------------------------------------------------------------------------------------

local function to_integer(value)
  local text = type(value) == 'number' and format('%.17g', value) or tostring(value)
  return #text < 15 and (text == '0' or find(text, '^%-?[1-9]%d*$')) and tonumber(text) or nil
end

local function add(value, amount)
  value, amount = to_integer(value or 0), to_integer(amount)
  return value and amount and value + amount
end

local function one_if_present(reply)
  return reply and reply ~= 0 and 1 or 0
end

local function one_if_absent(reply)
  return 1 - one_if_present(reply)
end

local function predict_expire(exists, _, _, ttl)
  return to_integer(ttl) and exists
end

local function predict_increment(value, _, _, amount)
  return add(value, amount or 1)
end

local function predict_push(length)
  return length + 1
end

-- For each write: its argument count, the read, and a function that takes the read's reply and the write's arguments.
-- It returns the write's reply, or nil if the write may fail. The last field is the argument that the read needs too.
local PREDICTABLE = {
  del = { 2, 'EXISTS', one_if_present },
  unlink = { 2, 'EXISTS', one_if_present },
  set = { 3, 'EXISTS', function() return { ok = 'OK' } end },
  expire = { 3, 'EXISTS', predict_expire },
  pexpire = { 3, 'EXISTS', predict_expire },
  incr = { 2, 'GET', predict_increment },
  incrby = { 3, 'GET', predict_increment },
  lpush = { 3, 'LLEN', predict_push },
  rpush = { 3, 'LLEN', predict_push },
  sadd = { 3, 'SISMEMBER', one_if_absent, 3 },
  srem = { 3, 'SISMEMBER', one_if_present, 3 },
  hset = { 4, 'HEXISTS', one_if_absent, 3 },
  hdel = { 3, 'HEXISTS', one_if_present, 3 },
  hincrby = { 4, 'HGET', function(value, _, _, _, amount) return add(value, amount) end, 3 },
  zadd = { 4, 'ZSCORE', function(old, _, _, score) return to_integer(score) and one_if_absent(old) end, 4 },
  zrem = { 3, 'ZSCORE', one_if_present, 3 },
}

-- Returns the read that determines a call's reply, or nil, as for SRANDMEMBER. For a write, also returns its function.
local function read_for(key, writes, ...)
  local args, count = { ... }, select('#', ...)
  for i = 1, count do
    if type(args[i]) ~= 'string' and type(args[i]) ~= 'number' then
      return nil
    end
  end
  local name = lower(args[1])
  local rule = writes and PREDICTABLE[name]
  if args[2] ~= key or find(name, 'rand', 1, true) or writes and not (rule and rule[1] == count) then
    return nil
  end
  return rule and { rule[2], key, args[rule[4]] } or args, rule and rule[3]
end

-- Calls -----------------------------------------------------------------------------------------------------------

-- Returns the journal's name for a read, and whether it has a prefetched reply that is still valid.
local function look_up(read)
  local id = cmsgpack.pack(hop.resp, read)
  return id, (past.names[id] or 0) > math.max(last_write[read[2]] or 0, past.last_flush)
end

-- Takes the arguments of attempt(). Returns true and the reply if a prefetched read determines it.
local function intercept(name, key, other_keys, writes, action, ...)
  local read, predict, id, is_valid
  if key and not other_keys and action == try and not is_emulating then
    read, predict = read_for(key, writes, ...)
  end
  if read and not past.names[position] then
    id, is_valid = look_up(read)
  end
  keys_at[position], reads_at[position], writes_at[position] = key, read, writes
  if writes then
    for _, written_key in ipairs(other_keys or NONE) do
      last_write[written_key] = position
    end
    last_write[key or false] = position
  end
  if not is_valid then
    return false
  end
  local reply = recall(true, past.replies[id])
  if writes then
    reply = not is_error(reply) and predict(reply, ...)
    if not reply then
      return false
    end
  end
  past.last_use[key] = position
  if writes and not acquire(key) then
    deferred_key = deferred_key or key
    return true, reply
  elseif writes then
    prepare_write(key)
    local result = try(...) -- earlier hops have continued with the predicted reply
    if is_error(result) then
      hop.failure = result
      suspend()
    end
  end
  return true, record(name, key, reply)
end

-- Guessing the next keys ------------------------------------------------------------------------------------------

local function lookahead()
  return math.min(LOOKAHEAD * position, MAX_LOOKAHEAD)
end

-- Describes the loop if `key` contains an element of `list`, and a recent key has a neighbor of it in the same place.
local function match_list(list, key, recent)
  local best
  for i, element in ipairs(list) do
    if type(element) == 'table' then
      best = best or match_list(element, key, recent)
    elseif type(element) == 'string' and #element > (best and #best.list[best.index] or 0) then
      local first, last = find(key, element, 1, true)
      for _, stride in ipairs(first and STRIDES or NONE) do
        local before, after, previous = sub(key, 1, first - 1), sub(key, last + 1), list[i - stride]
        if type(previous) == 'string' and recent[before .. previous .. after] then
          best = { list = list, index = i, stride = stride, before = before, after = after }
        end
      end
    end
  end
  return best
end

-- A loop walks an earlier reply, the script's keys or arguments, or a range of numbers.
local function find_loop(key)
  local recent = {}
  for at = math.max(position - MAX_ITERATION_CALLS, 1), position - 1 do
    recent[keys_at[at] or false] = true
  end
  for at = position - 1, 0, -1 do
    local list = at == 0 and parse_frame(program.frames[1]) or type(past.replies[at]) == 'table' and recall(true, past.replies[at])
    local found = type(list) == 'table' and match_list(list, key, recent)
    if found then
      return found
    end
  end
  local number = to_integer(match(key, '(%d+)%D*$'))
  local found = number and match_list({ tostring(number - 1), tostring(number) }, key, recent)
  for i = 1, found and lookahead() or 0 do
    found.list[i + 2] = tostring(number + i)
  end
  return found
end

-- Returns the text before and after the loop's previous element in a key, or nil if the key does not contain it.
local function split_key(key, found, previous)
  if key == found.before .. previous .. found.after then
    return found.before, found.after
  end
  local first, last = find(key, ':' .. previous, 1, true)
  if first and not find(key, '^%w', last + 1) then
    return sub(key, 1, first), sub(key, last + 1)
  end
end

-- Returns the reads for the last iteration's calls, each with the rest of its key. Returns an empty list if each
-- iteration needs a hop anyway.
local function reads_of_iteration(found, previous)
  local templates, written_keys = {}, {}
  for at = math.max(position - MAX_ITERATION_CALLS, 1), position - 1 do
    local key = keys_at[at] or ''
    local before, after = split_key(key, found, previous)
    if before and (not reads_at[at] or written_keys[key]) then
      return NONE
    elseif before then
      written_keys[key], templates[#templates + 1] = writes_at[at], { read = reads_at[at], before = before, after = after }
    end
  end
  return templates
end

local function prefetch_template(template, found, previous)
  local list, stride, is_first = found.list, found.stride, true
  for i = found.index + stride, found.index + stride * lookahead(), stride do
    if list[i] == nil or prefetched_bytes > MAX_PREFETCHED_BYTES then
      return
    end
    local key = type(list[i]) == 'string' and template.before .. list[i] .. template.after
    key = key and not is_internal(key) and key
    if key and hop.watched and not hop.watched[key] then
      want(key)
    elseif key and acquire(key) then
      local read = { template.read[1], key }
      for at = 3, #template.read do
        read[at] = template.read[at] == previous and list[i] or template.read[at]
      end
      local id, is_valid = look_up(read)
      if is_valid and is_first then
        return -- an earlier hop has been here
      end
      is_first = false
      record(position, false, try(unpack(read)), id)
      local stored = log[log_length]
      prefetched_bytes = prefetched_bytes + (type(stored) == 'table' and #stored[1] or type(stored) == 'string' and #stored or 0)
    end
  end
end

-- Prefetches for the loop that has just been suspended at `key`, if any.
local function prefetch(key)
  local found = reads_at[position] and find_loop(key)
  local previous = found and found.list[found.index - found.stride]
  for _, template in ipairs(found and reads_of_iteration(found, previous) or NONE) do
    prefetch_template(template, found, previous)
  end
end
