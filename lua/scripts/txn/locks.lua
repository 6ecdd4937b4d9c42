-- The request of a hop, and access to locks. module/steps.c has the other steps.
-- docs/decisions/0015-cross-slot.md describes the protocol, and cluster/txn/steps.c writes the requests.
--
-- A slot is represented by the prefix of its internal keys, "keyway:{TAG}", where TAG is kw_slot_tag(). The keys are:
--
--   keyway:{TAG}locks      Hash from each locked key to "ID DETAIL". The server module enforces these locks.
--   keyway:{TAG}txn:ID     Hash with the results of the hops that started in this slot, by hop number. In the home
--                          slot, it is also the transaction record: program, protocol, resp, heartbeat, waits_for,
--                          and the text of each script under its SHA1.
--   keyway:{TAG}ended:ID   Tombstone, which stops a delayed step from taking locks in this slot. It expires.
--   keyway:{TAG}ended:     Sorted set of the tombstones that have no expiry, by the time when they can be deleted.
--   keyway:{TAG}token:P    Is locked as the token of the key prefix P, in one fixed slot. The key never exists.
--   keyway:{TAG}tmp:N      Exists only during one step.
--
-- An ID is "DEADLINE-HOME_SLOT-TOKEN-UNIQUE". DETAIL is empty, "?NONCE" for a tentative lock, or "@EXPIRY" for a key
-- whose expiration is suspended.

local call, try = redis.call, redis.pcall
local find, match, sub, lower, format = string.find, string.match, string.sub, string.lower, string.format
local type, tonumber = type, tonumber

local MAX_UNPACK = 7000 -- Lua can pass about 8,000 arguments to a function

local request
local module_loaded, writing
local has_locks = {} -- by slot, if it has been probed and is on this node

-- Request ---------------------------------------------------------------------------------------------------------

local arg_index

local function next_arg()
  arg_index = arg_index + 1
  return ARGV[arg_index]
end

local function next_list()
  local first, count = arg_index + 2, tonumber(ARGV[arg_index + 1])
  arg_index = first + count - 1
  if count <= MAX_UNPACK then
    return { unpack(ARGV, first, arg_index) }
  end
  local list = {}
  for i = 1, count do
    list[i] = ARGV[first + i - 1]
  end
  return list
end

-- Reads the arguments that all steps have. Each flag becomes a field that is true.
local function read_request()
  arg_index = 7
  request = {
    step = ARGV[1],
    id = ARGV[2],
    since_ms = ARGV[4],
    reserve_ms = ARGV[5],
    resp = ARGV[6] == '3' and 3 or 2,
    home_slot = ARGV[7],
    keys = next_list(),
    key_slots = next_list(),
    slots = next_list(),
  }
  for flag in string.gmatch(ARGV[3], '%S+') do
    request[flag] = true
  end
end

local function is_error(reply)
  return type(reply) == 'table' and reply.err ~= nil
end

local function now_ms()
  local time = call('TIME')
  return time[1] * 1000 + math.floor(time[2] / 1000)
end

-- Slots -----------------------------------------------------------------------------------------------------------

-- Turns the module's filter off for this script. Returns OK, NOMODULE, or the module's reason not to take new locks.
-- `slots` are checked for reservations by older requests.
local function enter(slots)
  local reply
  if slots and slots[1] then
    reply = try('KW.ENTER', request.since_ms, request.reserve_ms, unpack(slots, 1, math.min(#slots, MAX_UNPACK)))
  else
    reply = try('KW.ENTER')
  end
  module_loaded = not reply.err
  return reply.ok or 'NOMODULE'
end

-- Returns whether this node has the entire slot. The node rejects access to a missing key in a slot that it does not own
-- or is migrating. Unlike EXISTS, MEMORY USAGE is not a miss.
local function probe(slot)
  if has_locks[slot] ~= nil then
    return true
  end
  local size = try('MEMORY', 'USAGE', slot .. 'locks')
  if size and is_error(size) and find(size.err, 'LOCKED', 1, true) then
    enter()
    size = try('MEMORY', 'USAGE', slot .. 'locks')
  end
  -- Only Valkey can start to migrate a slot that has a lock hash.
  if redis.VALKEY_VERSION_NUM and type(size) == 'number' then
    size = try('MEMORY', 'USAGE', slot .. 'tmp:0') or size
  end
  if size and is_error(size) then
    return false
  end
  has_locks[slot] = size ~= false
  return true
end

-- Makes this a script that has written, without changing anything. From then on, neither SCRIPT KILL nor maxmemory
-- can interrupt it. Returns the node's error if it accepts no writes, or if `needs_memory` and it is above maxmemory.
local function start_writing(slot, needs_memory)
  if writing then
    return nil
  end
  local missing = slot .. 'tmp:0'
  local reply
  if needs_memory then
    reply = try('SET', missing, '', 'XX')
  else
    reply = try('DEL', missing)
  end
  writing = not is_error(reply)
  return not writing and reply or nil
end

-- Locks -----------------------------------------------------------------------------------------------------------

-- Returns the ID of the transaction that holds the key, and the lock's detail. The slot must have been probed.
local function lock_of(slot, key)
  local lock = has_locks[slot] and call('HGET', slot .. 'locks', key)
  if lock then
    return match(lock, '^(%S*) ?(.*)')
  end
end

local function set_lock(slot, key, detail)
  call('HSET', slot .. 'locks', key, request.id .. ' ' .. detail)
  has_locks[slot] = true
end

-- A client that is blocked in BLMOVE would push to the key without passing the module's filter again.
local function take_lock(slot, key, detail)
  set_lock(slot, key, detail)
  try('KW.UNBLOCK', 'DESTINATION', key)
end

-- Returns the step's reply if one of the request's keys is on another node or is locked by another transaction.
local function check_keys()
  for i, key in ipairs(request.keys) do
    local slot = request.key_slots[i]
    if not probe(slot) then
      return { 'MOVED' }
    end
    local owner = lock_of(slot, key)
    if owner and owner ~= request.id then
      return { 'CONFLICT', owner }
    end
  end
end

-- Releases this transaction's locks in the slot and deletes its record there. Both must happen together, because a hop
-- runs again if its key is still locked but its result is gone. Returns the node's error if it accepts no writes.
local function release_slot(slot)
  local reply = try('UNLINK', slot .. 'txn:' .. request.id)
  if is_error(reply) then
    return reply
  end
  local hash = slot .. 'locks'
  local locks = has_locks[slot] and call('HGETALL', hash) or {}
  local prefix = request.id .. ' '
  for i = 1, #locks, 2 do
    local key, lock = locks[i], locks[i + 1]
    if lock == prefix or sub(lock, 1, #prefix) == prefix then
      call('HDEL', hash, key)
      if lock ~= prefix and sub(lock, #prefix + 1, #prefix + 1) == '@' then
        try('KW.EXPIREAT', key, sub(lock, #prefix + 2))
      end
    end
  end
end

-- Returns the step's reply if it is too late to take locks in the slot, because the transaction may have ended.
local function check_deadline(slot)
  local now = now_ms()
  if now > tonumber(match(request.id, '^%d+')) or call('MEMORY', 'USAGE', slot .. 'ended:' .. request.id) then
    return { 'LATE', now }
  end
end
