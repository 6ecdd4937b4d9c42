-- The nodes of test_txn_sim.c, and its checker. The nodes run the real steps on a small model of Redis.
--
-- Each shard has a log of the steps that its replica does not have yet. A failover undoes some of them.
-- A key expires when a step uses it, or when the checker runs. Time stands still within a step.
-- The test supplies the globals slot_of(), shard_of(), now_ms() and run_in_module().

local model = {}

local data, versions, backlogs, watches, txns
local expiries -- the expiry time of each key that has one now
local lifetimes -- the expiry time with which a key was created; no transaction changes it
local expired -- the last value of each key that has expired
local field_expiries -- the expiry time of the only field of each hash that has a TTL
local checked_keys -- for each transaction whose watches were checked, the keys that were yet to expire then
local has_evictable_locks -- then no key may depend on its lock in order to expire
local evicted -- for each of the clients' keys that was evicted, the values that it has lost, joined
local doomed -- the name of the lock hash of each key that was evicted under a lock which still exists
local evicted_locks -- the contents of the key that was evicted last, if that was a lock hash
local run_count -- of the steps that have run
local survivors -- has the number of each run that has appended to a key, unless a failover has undone it
local marks, next_mark -- the marks of the steps that have run and were not undone, and that of the next step
local step_violation -- the first one that a step has caused
local packed -- the values that cmsgpack.pack() or DUMP has returned a handle for
local scripts, runners = {}, {}
local shard, undo -- of the running step
local fatal, has_died -- the write that kills its node, and whether the running step has made it

-- A key with an expiry time starts with this value, so a reply shows whether the key had expired.
local VOLATILE = '    '
-- APPEND returns the length plus this multiple of the run's number, so that no two runs of a step have the same reply.
local RUN_FACTOR = 1000
-- The only stream. Its value has "ID=VALUE;" for each entry.
local STREAM = 'p:{c}stream'

local function copy(value)
  if type(value) ~= 'table' then
    return value
  end
  local result = {}
  for key, element in pairs(value) do
    result[key] = copy(element)
  end
  return result
end

-- Commands --------------------------------------------------------------------------------------------------------

local function store(map, key, value)
  map[key] = value
  if map == data then
    versions[key] = (versions[key] or 0) + 1
  end
end

-- Changes `data` or another map of keys in a way that a failover can undo.
local function change(map, key, value)
  undo[#undo + 1] = { map = map, key = key, value = map[key] }
  store(map, key, value)
end

local function write(key, value)
  change(data, key, value)
end

local function write_field(key, field, value)
  local hash = copy(data[key]) or {}
  hash[tostring(field)] = value
  write(key, next(hash) and hash or nil)
  return 1
end

local function read_field(key, field)
  return data[key] and data[key][tostring(field)] or false
end

local function delete(key)
  if data[key] then
    write(key, nil)
    change(expiries, key, nil)
    change(field_expiries, key, nil)
  end
  return 0
end

local function expire_if_due(key)
  if field_expiries[key] and field_expiries[key] < now_ms() then
    change(field_expiries, key, nil)
    delete(key)
  end
  if expiries[key] and expiries[key] < now_ms() then
    change(expired, key, data[key])
    delete(key)
  end
end

local function parse_array(resp)
  local args, position = {}, string.match(resp, '^%*%d+\r\n()') or 1
  while position <= #resp do
    local length, start = string.match(resp, '^%$(%d+)\r\n()', position)
    args[#args + 1], position = string.sub(resp, start, start + length - 1), start + length + 2
  end
  return args
end

local function encode(value)
  if type(value) == 'number' then
    return string.format(':%.0f\r\n', value)
  elseif type(value) == 'string' then
    return '$' .. #value .. '\r\n' .. value .. '\r\n'
  elseif not value then
    return '$-1\r\n'
  elseif value.err then
    return '-' .. value.err .. '\r\n'
  end
  local parts = {}
  for i, element in ipairs(value) do
    parts[i] = encode(element)
  end
  return '*' .. #parts .. '\r\n' .. table.concat(parts)
end

local keyed = { DEL = delete, UNLINK = delete, HGET = read_field, HSET = write_field }
local keyless = {}

local function try(name, ...)
  if keyless[name] then
    return keyless[name](...)
  end
  local key = select((name == 'MEMORY' or name == 'OBJECT' or name == 'XINFO') and 2 or 1, ...)
  if shard_of(slot_of(key)) ~= shard then
    return { err = 'ERR Script attempted to access a non local key in a cluster node' }
  end
  expire_if_due(key)
  return keyed[name](...)
end

function keyless.INFO()
  return '\nmaxmemory:0\r\n'
end

function keyed.EXISTS(key)
  return data[key] and 1 or 0
end

function keyed.EVICT(key)
  if data[key] and not string.find(key, '^keyway:') then
    change(evicted, key, (evicted[key] or '') .. data[key])
  end
  return delete(key)
end

function keyed.GET(key)
  return data[key] or false
end

function keyed.SET(key, value, condition)
  if not (condition == 'NX' and data[key] or condition == 'XX' and not data[key]) then
    write(key, value)
    change(expiries, key, nil)
  end
  return false
end

function keyed.APPEND(key, value)
  has_died = has_died or fatal == key .. value
  write(key, (data[key] or '') .. value)
  change(survivors, run_count, true)
  return #data[key] + RUN_FACTOR * run_count
end

function keyed.MEMORY(_, key)
  return data[key] and 1 or false
end

function keyed.OBJECT(_, key)
  return key == STREAM and 'stream' or field_expiries[key] and 'listpackex' or 'embstr'
end

-- IDs are plain numbers.
local function last_id(key)
  return tonumber(string.match(data[key] or '', '(%d+)=[^=]*$')) or 1
end

function keyed.XINFO(_, key)
  return { 'last-generated-id', tostring(last_id(key)) }
end

-- Ignores any options. The shards' clocks differ, so the last ID can be in the future.
function keyed.XADD(key, ...)
  local id, _, value = select(-3, ...)
  id = tonumber(id) or math.max(now_ms() + 1000 * shard, last_id(key) + 1)
  if data[key] and id <= last_id(key) then
    return { err = 'ERR The ID is too small' }
  end
  write(key, (data[key] or '') .. id .. '=' .. value .. ';')
  return tostring(id)
end

-- Some values count as too large to copy. A script then continues in hops, possibly after it has deferred a write.
function keyed.DUMP(key)
  if type(data[key]) == 'table' then
    packed[#packed + 1] = copy(data[key])
    return 'table:' .. #packed
  end
  return data[key] and 'dump:' .. (#data[key] % 8 == 2 and string.rep(' ', 10000) or data[key]) or false
end

function keyed.RESTORE(key, ttl, payload, _, is_absolute)
  write(key, string.match(payload, '^dump:(.*)') or copy(packed[tonumber(string.match(payload, '%d+'))]))
  if ttl ~= '0' then
    keyed.PEXPIREAT(key, is_absolute and ttl or now_ms() + ttl)
  end
  return false
end

function keyed.PEXPIRETIME(key)
  return expiries[key] or data[key] and -1 or -2
end

function keyed.PEXPIREAT(key, at_ms)
  change(expiries, key, data[key] and tonumber(at_ms))
  return 1
end

function keyed.PEXPIRE(key, ttl)
  return keyed.PEXPIREAT(key, now_ms() + ttl)
end

function keyed.PERSIST(key)
  change(expiries, key, nil)
  return 1
end

function keyed.HGETALL(key)
  local list = {}
  for field, value in pairs(data[key] or {}) do
    list[#list + 1], list[#list + 2] = field, value
  end
  return list
end

-- The members that a loop walks.
local MEMBERS = { 'a', 'b', 'c', 'd', 'twice', 'twice', 'e', 'f' }

-- The members of a sorted loop. Its list has gaps, so that no hop takes it for a loop in order.
local SHUFFLED, WITH_GAPS = {}, {}
for i = 1, 23 do
  SHUFFLED[i] = string.char(string.byte('a') + i * 5 % 23)
  WITH_GAPS[3 * i - 2], WITH_GAPS[3 * i - 1], WITH_GAPS[3 * i] = 0, 0, SHUFFLED[i]
end

function keyed.LRANGE(key)
  return string.find(key, ':shuffled$') and WITH_GAPS or MEMBERS
end

function keyed.HINCRBY(key, field, amount)
  local sum = (read_field(key, field) or 0) + amount
  write_field(key, field, tostring(sum))
  return sum
end

function keyed.TYPE(key)
  return type(data[key]) == 'table' and 'hash' or 'string'
end

function keyed.HDEL(key, field)
  if field_expiries[key] then
    change(field_expiries, key, nil)
  end
  return write_field(key, field, nil)
end

function keyed.HMGET(key, ...)
  local values = {}
  for i, field in ipairs({ ... }) do
    values[i] = read_field(key, field)
  end
  return values
end

-- The sample is empty, as it may as well be in a large hash.
function keyed.HRANDFIELD()
  return {}
end

function keyed.HPEXPIREAT(key, at_ms)
  change(field_expiries, key, math.max(at_ms, now_ms()))
  return { 1 }
end

-- As on Redis, a field seems to be missing in its last millisecond.
function keyed.HPEXPIRETIME(key, _, _, ...)
  local times = {}
  for i, field in ipairs({ ... }) do
    times[i] = read_field(key, field) and field_expiries[key] ~= now_ms() and (field_expiries[key] or -1) or -2
  end
  return times
end

function keyed.SADD(key, member)
  return read_field(key, member) and 0 or write_field(key, member, '')
end

function keyed.SREM(key, member)
  return read_field(key, member) and write_field(key, member, nil) or 0
end

-- A list is a hash with its length, the element at each position, and the count of each element.
function keyed.RPUSH(key, element)
  keyed.HINCRBY(key, element, 1)
  local length = keyed.HINCRBY(key, 'length', 1)
  write_field(key, '#' .. length, element)
  return length
end

-- Removes elements only from the end.
function keyed.LTRIM(key, _, last)
  for position = tonumber(read_field(key, 'length')), last + 2, -1 do
    keyed.HINCRBY(key, read_field(key, '#' .. position), -1)
    keyed.HINCRBY(key, 'length', -1)
  end
  return false
end

-- Returns the fields of struct kw_key_info. Only the length of a string or a list is right.
function keyed.INSPECT(key)
  local NONE, STRING, LIST, HASH, SET = 0, 1, 2, 3, 4
  local value, kind, length = data[key], NONE, 0
  if type(value) == 'string' then
    kind, length = STRING, #value
  elseif value then
    kind, length = string.find(key, ':pushed$') and LIST or string.find(key, ':marks$') and SET or HASH, tonumber(value.length) or 1
  end
  return { kind, length, keyed.PEXPIRETIME(key) }
end

function keyless.NOW()
  return now_ms()
end

function keyless.TIME()
  return { tostring(math.floor(now_ms() / 1000)), tostring(now_ms() % 1000 * 1000) }
end

function keyless.PUBSUB(_, channel)
  return { channel, 0 }
end

function keyless.ECHO(text)
  return text
end

-- The server functions of the module's steps -----------------------------------------------------------------------

local request, intercept, memory

function _G.server_call(name, key, argument, ...)
  local value = name == 'HGET' and read_field(key, argument) or name == 'HSET' and (...)
  local reply = intercept(request, name, key, argument, value)
  -- Some merged scripts seem to take a second. Keys with an expiry time would notice that.
  if reply == nil and name == 'NOW' and string.find(request[3], 'merged') and not next(lifetimes) then
    reply = now_ms() + (#undo > 0 and (#undo + now_ms()) % 4 == 0 and 1000 or 0)
  elseif reply == nil then
    reply = try(name, key, argument, ...)
  end
  return encode(reply)
end

-- Breaks a rule of the module's steps. If `code` returns a value, that replaces the reply of a call, which does not run.
-- `argument` is the call's second one, and `value` is the field's value in an HGET or an HSET. Before a step, `code`
-- runs with the name START, and can change the request. After it, `code` runs with the name END and the reply in
-- `value`, which it can replace. It can keep state in `memory`.
function model.intercept(code)
  intercept = assert(loadstring([[
    local request, name, key, argument, value, memory = ...
    local step, id, is_lock = request[1], request[2], name == 'HGET' and key:find('locks$')
    local is_foreign = is_lock and value and not value:find(id, 1, true)
  ]] .. code))
end

-- The globals of a script -----------------------------------------------------------------------------------------

-- Converts a reply as the server does for a script. Also returns the position after it.
local function decode(resp, position)
  local kind, line, after = string.match(resp, '^(.)(.-)\r\n()', position)
  if kind == '$' then
    return line ~= '-1' and string.sub(resp, after, after + line - 1), line == '-1' and after or after + line + 2
  elseif kind ~= '*' then
    return kind == ':' and tonumber(line) or { err = line }, after
  end
  local list = {}
  for i = 1, line do
    list[i], after = decode(resp, after)
  end
  return list, after
end

local function script_pcall(...)
  return (decode(run_in_module(true, ...)))
end

local function script_call(...)
  local reply = script_pcall(...)
  return type(reply) == 'table' and reply.err and error(reply) or reply
end

local globals = setmetatable({
  KEYS = {},
  redis = { call = script_call, pcall = script_pcall, setresp = tonumber },
  cmsgpack = {
    pack = function(value)
      packed[#packed + 1] = { copy(value) }
      return tostring(#packed)
    end,
    unpack = function(handle)
      return copy(packed[tonumber(handle)][1])
    end,
  },
}, { __index = _G })

-- The cluster -----------------------------------------------------------------------------------------------------

function model.load(sha1, text)
  scripts[sha1] = setfenv(assert(loadstring(text, '=step')), globals)
end

-- Each shard has a runner of its own. Its coroutines outlive a failover, as if the same node were promoted again. Now
-- and then, a shard lacks the function, or has lost its coroutines.
function model.load_runner(sha1, text)
  local library = setfenv(assert(loadstring('--' .. text, '=runner')), globals)
  function globals.redis.register_function(definition)
    runners[shard] = definition.callback
  end
  scripts[sha1] = function()
    if run_count % 101 == 0 then
      return { err = 'ERR Function not found' }
    elseif not runners[shard] or run_count % 23 == 0 then
      library()
    end
    return runners[shard]({}, globals.ARGV)
  end
end

function model.reset(evictable_locks)
  has_evictable_locks = evictable_locks == 1
  data, versions, watches, packed, txns = {}, {}, {}, {}, {}
  runners = {}
  backlogs, fatal = { [0] = {}, {}, {} }, nil
  expiries, lifetimes, expired, memory, step_violation = {}, {}, {}, {}, nil
  evicted, doomed, field_expiries, checked_keys = {}, {}, {}, {}
  run_count, survivors, marks, next_mark = 0, {}, {}, 0
  data[STREAM] = (now_ms() + 1500) .. '=old;'
end

function model.add_volatile_key(key, lock_hash, at_ms)
  data[key], expiries[key], lifetimes[key] = VOLATILE, at_ms, { at_ms = at_ms, lock_hash = lock_hash }
end

-- Between steps, either a key or its lock has the exact expiry time. So a failover cannot lose that time either.
local function check_expiry_times()
  for key, lifetime in pairs(lifetimes) do
    local suspended = string.match(read_field(lifetime.lock_hash, key) or '', '@(%d+)$')
    local expected = not expired[key] and lifetime.at_ms or nil
    if has_evictable_locks and expected and not expiries[key] then
      return key .. ' would never expire if its lock were evicted'
    elseif (data[key] and tonumber(suspended) or expiries[key]) ~= expected then
      return 'the step ' .. request[1] .. ' has changed the expiry time of ' .. key
    end
  end
end

-- What a transaction writes to a key after its eviction is only a fragment.
local function check_doomed_keys()
  for key, lock_hash in pairs(doomed) do
    if not read_field(lock_hash, key) and shard_of(slot_of(key)) == shard then
      change(doomed, key, nil)
      step_violation = step_violation or data[key] and key .. ' has returned from its eviction'
    end
  end
end

local function local_keys()
  local names = {}
  for key in pairs(data) do
    names[#names + 1] = shard_of(slot_of(key)) == shard and key or nil
  end
  table.sort(names)
  return names
end

-- Lets the module use a shard outside of a step. Returns the shard's keys.
function model.begin_event(target)
  shard, undo, request = target, {}, { 'event', '', '' }
  return local_keys()
end

function model.end_event()
  table.insert(backlogs[shard], undo)
end

-- Evicts the key that `choice` selects, and returns its name. Returns nil if the shard is empty.
function model.evict(choice)
  local names = local_keys()
  local victim = names[choice % math.max(#names, 1) + 1]
  for _, name in ipairs(names) do
    for key in pairs(string.find(name, '}locks$') and data[name] or {}) do
      if (victim == name or victim == key) and data[key] and not string.find(key, '^keyway:') then
        change(doomed, key, name)
      end
    end
  end
  if victim then
    evicted_locks = string.find(victim, '}locks$') and data[victim] or {}
    keyed.EVICT(victim)
  end
  return victim
end

-- A replica that is promoted at this point never applies the writes that the evicted locks stood for.
function model.check_eviction()
  for key in pairs(evicted_locks) do
    if data[key] and not string.find(key, '^keyway:') then
      step_violation = step_violation or key .. ' would be stale after a failover'
    end
  end
end

-- Appending `value` to the key now kills its node.
function model.set_fatal(key, value)
  fatal = key .. value
end

-- Returns true if the last step has killed its node. Its writes are then the last ones in the shard's backlog.
function model.has_died()
  return has_died
end

-- Runs a step on a shard, in a script unless `sha1` is empty. Returns its reply in RESP, and whether it has written.
function model.run(target, sha1, args, command)
  shard, undo, request, has_died = target, {}, parse_array(args), false
  run_count = run_count + 1
  intercept(request, 'START')
  args = string.match(encode(request), '^.-\n(.*)')
  globals.ARGV = { args, command }
  local reply = sha1 == '' and run_in_module(false, command, args) or encode(scripts[sha1]())
  check_doomed_keys()
  if next_mark > 0 then
    change(marks, next_mark, true)
    next_mark = 0
  end
  if undo[1] then
    table.insert(backlogs[shard], undo)
  end
  step_violation = step_violation or check_expiry_times()
  return intercept(request, 'END', nil, nil, reply, memory) or reply, undo[1] ~= nil
end

-- The next step has this mark, unless it is 0.
function model.set_mark(mark)
  next_mark = mark
end

function model.has_mark(mark)
  return marks[mark]
end

function model.replicate(target)
  backlogs[target] = {}
end

-- Promotes a replica that lacks the last `lost_steps` steps, or as many of them as are not replicated.
function model.fail_over(target, lost_steps)
  local backlog = backlogs[target]
  for step = #backlog, math.max(#backlog - lost_steps + 1, 1), -1 do
    for i = #backlog[step], 1, -1 do
      store(backlog[step][i].map, backlog[step][i].key, backlog[step][i].value)
    end
  end
  backlogs[target] = {}
end

function model.watch(watcher, key)
  watches[watcher] = watches[watcher] or {}
  watches[watcher][key] = watches[watcher][key] or versions[key] or 0
end

function model.is_unchanged(watcher)
  for key, version in pairs(watches[watcher] or {}) do
    if version ~= (versions[key] or 0) then
      return false
    end
  end
  return true
end

-- The client of this transaction has seen the keys as they are now.
function model.check_watches(number, ...)
  checked_keys[number] = {}
  for _, key in ipairs({ ... }) do
    checked_keys[number][key] = not expired[key] and (expiries[key] or now_ms()) >= now_ms() or nil
  end
end

-- Returns the ID of the transaction that holds a lock, which `choice` selects. Returns nil if there is none.
function model.holder(lock_hash, choice)
  local ids = {}
  for _, lock in pairs(data[lock_hash] or {}) do
    ids[#ids + 1] = string.match(lock, '^%S+')
  end
  table.sort(ids)
  return ids[choice % math.max(#ids, 1) + 1]
end

-- Returns the ID of a parked transaction that holds a lock, or false.
function model.parked(lock_hash)
  return read_field(lock_hash, 'keyway:{parked}')
end

-- The checker -----------------------------------------------------------------------------------------------------
--
-- Transaction N appends "N " to its first key, then to its second key, and then to the first one again. So each value
-- is the history of its key. If the key has expired, its history starts with the value that it had then. The same
-- goes for evictions.

local histories

local function with_expired_part(key, value)
  local had_expired = value and expired[key] and not string.find(value, '^' .. VOLATILE)
  return had_expired and expired[key] .. value or value
end

local function history_of(value)
  local history = {}
  for entry in string.gmatch(value or '', '%S+') do
    history[#history + 1] = tonumber(entry)
  end
  return history
end

local function count(value, number)
  return select(2, string.gsub(' ' .. string.gsub(value or '', ' ', '  '), ' ' .. number .. ' ', ''))
end

-- Returns whether `values` has all of the transaction's writes, none of them, or, as nil, something else.
local function has_run(values, number, txn)
  local counts = count(values[txn.first], number) .. count(values[txn.second], number)
  return ({ ['21'] = true, ['00'] = false })[counts]
end

local function has_cycle(successors, number, state)
  if state[number] then
    return state[number] == 'visiting'
  end
  state[number] = 'visiting'
  for successor in pairs(successors[number] or {}) do
    if has_cycle(successors, successor, state) then
      return true
    end
  end
  state[number] = 'done'
  return false
end

-- Returns true if `txn` had been acknowledged when `later` was sent, so that it must come first.
local function precedes(txn, later)
  return txn.writes and txn.is_replicated and string.find(txn.reply, '^[*:]') and txn.replied_us < later.sent_us
end

local function is_serializable()
  local successors = {}
  for before, txn in ipairs(txns) do
    successors[before] = {}
    for after, later in ipairs(txns) do
      successors[before][after] = precedes(txn, later) or nil
    end
  end
  for _, value in pairs(histories) do
    local history = history_of(value)
    for i = 2, #history do
      local before, after = history[i - 1], history[i]
      successors[before][after] = before ~= after or nil
    end
  end
  local state = {}
  for number in pairs(successors) do
    if has_cycle(successors, number, state) then
      return false
    end
  end
  return true
end

local function check_read(read)
  local first, second = string.match(read.reply, '^%*2\r\n%$%d+\r\n(.-)\r\n%$%d+\r\n(.-)\r\n$')
  first = first or string.match(read.reply, '^%$%d+\r\n(.-)\r\n$')
  local values = { [read.first] = with_expired_part(read.first, first), [read.second] = with_expired_part(read.second, second) }
  for key, value in pairs(values) do
    -- A miss is always allowed. A hit stands for the history up to its end.
    if evicted[key] then
      local _, last = string.find(' ' .. histories[key], ' ' .. value, 1, true)
      values[key] = value ~= '' and last and string.sub(histories[key], 1, last - 1) or nil
    end
  end
  for number, txn in ipairs(txns) do
    if txn.writes and values[txn.first] and count(values[txn.first], number) == 1 then
      return 'a read saw only the first write of transaction ' .. number
    end
    if txn.writes and values[txn.first] and values[txn.second] and has_run(values, number, txn) == nil then
      return 'a read saw part of transaction ' .. number
    end
    if precedes(txn, read) and values[txn.first] and count(values[txn.first], number) == 0 then
      return 'a read missed transaction ' .. number
    end
  end
end

-- Returns true if the key has had a value of this length that ends with the pattern, or if the length is unknown.
local function has_had(key, length, pattern)
  local function matches(value)
    local bytes = length % RUN_FACTOR
    return value and #value >= bytes and string.find(string.sub(value, 1, bytes), pattern .. '$')
  end
  return not length or evicted[key] or matches(data[key]) or matches(expired[key])
end

local function check_runs(number, txn)
  for reply in string.gmatch(txn.is_replicated and string.match(txn.reply, '^[*:].*') or '', ':(%d+)') do
    if not survivors[math.floor(reply / RUN_FACTOR)] then
      return 'transaction ' .. number .. ' got the reply of a run that did not survive'
    end
  end
end

local function check_write(number, txn)
  local ran, code = has_run(histories, number, txn), string.match(txn.reply, '^%-(%u+)')
  -- The reply to the last write is the length of the first key's value.
  local length = string.match(txn.reply, '^:(%d+)') or string.match(txn.reply, '^%*4\r\n:%d+\r\n:%d+\r\n:(%d+)')
  local second_length = string.match(txn.reply, '^%*4\r\n:%d+\r\n:(%d+)')
  for key in pairs(ran and checked_keys[number] or {}) do
    if expired[key] and count(expired[key], number) == 0 then
      return 'a watched key expired after transaction ' .. number .. ' had checked it'
    end
  end
  if ran == nil then
    return 'transaction ' .. number .. ' ran in part or more than once'
  elseif count(expired[txn.first], number) == 1 then
    return 'a key expired in the middle of transaction ' .. number
  elseif ran and not (has_had(txn.first, length, number .. ' ' .. number .. ' ') and has_had(txn.second, second_length, number .. ' ')) then
    return 'transaction ' .. number .. ' got the wrong reply ' .. txn.reply
  elseif ran and code and code ~= 'INDOUBT' then
    return 'transaction ' .. number .. ' ran despite the reply ' .. txn.reply
  elseif not ran and (not code and txn.reply ~= '' and txn.is_replicated or string.find(txn.reply, 'was committed')) then
    return 'transaction ' .. number .. ' did not run despite the reply ' .. txn.reply
  end
end

-- A loop over members counts each one, and removes its mark. A long loop pushes as often as it takes.
local function check_loops(number, txn)
  for _, key in ipairs({ txn.first, txn.second }) do
    local sorted = data[key .. ':sorted']
    for _, member in ipairs(sorted and SHUFFLED or {}) do
      if sorted[member] ~= sorted.a then
        return 'a sorted loop on ' .. key .. ' has lost or repeated a write'
      end
    end
    local counts = data[key .. ':counts']
    for _, member in ipairs(counts and MEMBERS or {}) do
      if tonumber(counts[member]) ~= (counts.a or 0) * (member == 'twice' and 2 or 1) or data[key .. ':marks'] then
        return 'a loop on ' .. key .. ' has lost or repeated a write'
      end
    end
  end
  local lead = (read_field(txn.second .. ':pushed', number .. ' ') or 0) - (read_field(txn.first .. ':taken', number .. ' ') or 0)
  if lead ~= 0 then
    return 'transaction ' .. number .. ' has skipped a write'
  end
end

-- Transaction N adds the entry "N ", and then one with the ID that it has seen for the first.
local function check_stream(number, txn)
  local entries = histories[STREAM] or ''
  local _, added = string.gsub(entries, '=' .. number .. ' ;', '')
  local id, seen = string.match(entries, '(%d+)=' .. number .. ' ;%d+=(%d+);')
  if added ~= (has_run(histories, number, txn) and 1 or 0) or added == 1 and not id then
    return 'the stream has the wrong entries of transaction ' .. number
  end
  return id ~= seen and 'transaction ' .. number .. ' saw the wrong stream ID' or nil
end

-- The transaction that was described last also writes to the stream.
function model.add_stream_writer()
  txns[#txns].writes_stream = txns[#txns].writes
end

-- Describes the next transaction. One whose coordinator has crashed has an empty reply.
function model.add_result(first, second, reply, writes, is_replicated, sent_us, replied_us)
  reply = reply == '*-1\r\n' and '-CHANGED' or reply
  txns[#txns + 1] = {
    first = first,
    second = second,
    reply = reply,
    writes = writes == 1,
    is_replicated = is_replicated == 1,
    sent_us = sent_us,
    replied_us = replied_us,
  }
end

-- Returns the first violation, or nil.
function model.check()
  if step_violation then
    return step_violation
  end
  for key in pairs(lifetimes) do
    expire_if_due(key)
  end
  histories = copy(expired)
  for key, value in pairs(data) do
    if string.find(key, ':window$') and not field_expiries[key] then
      return key .. ' has lost its TTL'
    elseif not string.find(key, '^keyway:') then
      histories[key] = type(value) == 'string' and with_expired_part(key, value) or nil
    elseif not string.find(key, '}ended:') then
      return key .. ' was left behind'
    end
  end
  for key, lost in pairs(evicted) do
    histories[key] = lost .. (data[key] or '')
  end
  for number, txn in ipairs(txns) do
    local violation = string.find(txn.reply, '^%-ERR') and txn.reply
      or check_loops(number, txn)
      or (txn.writes and check_runs(number, txn))
      or (txn.writes and check_write(number, txn) or not txn.writes and check_read(txn))
      or (txn.writes_stream and check_stream(number, txn))
    if violation then
      return violation
    end
  end
  return not is_serializable() and 'the history is not strictly serializable' or nil
end

return model
