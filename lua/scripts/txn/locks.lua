-- The beginning of every transaction script: the request, and access to locks and transaction records.
-- docs/decisions/0015-cross-slot.md describes the protocol, and cluster/txn/steps.c writes the requests.
--
-- Internal keys, where TAG is the hash tag of a slot:
--
--   keyway:{TAG}locks      Hash from each locked key to "ID DETAIL". The server module enforces these locks.
--   keyway:{TAG}txn:ID     Hash with the results of the hops that started in this slot, by hop number. In the home
--                          slot, it is also the transaction record: program, heartbeat and waits_for.
--   keyway:{TAG}ended:ID   Tombstone, which stops a delayed step from taking locks in this slot. It expires.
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
local lock_hashes, has_locks = {}, {} -- by slot

-- Request ---------------------------------------------------------------------------------------------------------

local arg_index = 0

local function next_arg()
  arg_index = arg_index + 1
  return ARGV[arg_index]
end

local function next_list()
  local list = {}
  for i = 1, tonumber(next_arg()) do
    list[i] = next_arg()
  end
  return list
end

-- Reads the arguments that all steps have.
local function read_request()
  request = { step = next_arg(), id = next_arg(), keys = {}, key_slots = {} }
  for flag in string.gmatch(next_arg(), '%S+') do
    request[flag] = true
  end
  request.since_ms, request.reserve_ms, request.resp = next_arg(), next_arg(), tonumber(next_arg())
  local deadline, home_slot = match(request.id, '^(%d+)%-(%d+)')
  request.deadline_ms, request.home_slot = tonumber(deadline), tonumber(home_slot)
  for i = 1, tonumber(next_arg()) do
    request.key_slots[i], request.keys[i] = tonumber(next_arg()), next_arg()
  end
  request.slots = next_list()
end

-- Returns the arguments of a command in RESP.
local function parse_frame(frame)
  local _, position, count = find(frame, '^%*(%d+)\r\n')
  local args = {}
  for i = 1, tonumber(count) do
    local _, header_end, length = find(frame, '^%$(%d+)\r\n', position + 1)
    args[i] = sub(frame, header_end + 1, header_end + length)
    position = header_end + length + 2
  end
  return args
end

local function is_error(reply)
  return type(reply) == 'table' and reply.err ~= nil
end

local function now_ms()
  local time = call('TIME')
  return time[1] * 1000 + math.floor(time[2] / 1000)
end

-- Slots -----------------------------------------------------------------------------------------------------------

-- SLOT_TAGS has the tags of the slots 0 to 127, and then of every 128th slot. See kw_slot_tag().
local function internal_key(slot, name)
  local low = slot % 128
  local tag = bit.bxor(
    (struct.unpack('I4', SLOT_TAGS, 1 + 4 * low)),
    (struct.unpack('I4', SLOT_TAGS, 513 + (slot - low) / 32)),
    (struct.unpack('I4', SLOT_TAGS, 1))
  )
  return 'keyway:{' .. struct.pack('I4', tag) .. '}' .. name
end

local function record_key(slot)
  return internal_key(slot, 'txn:' .. request.id)
end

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

-- Returns the name of the slot's lock hash, or false if this node does not have the entire slot. The node rejects
-- access to a missing key in a slot that it does not own or is migrating. Unlike EXISTS, MEMORY USAGE is not a miss.
local function probe(slot)
  local hash = lock_hashes[slot]
  if hash == nil then
    hash = internal_key(slot, 'locks')
    local size = try('MEMORY', 'USAGE', hash)
    if is_error(size) and find(size.err, 'LOCKED', 1, true) then
      enter()
      size = try('MEMORY', 'USAGE', hash)
    end
    -- Only Valkey can start to migrate a slot that has a lock hash.
    if redis.VALKEY_VERSION_NUM and type(size) == 'number' then
      size = try('MEMORY', 'USAGE', internal_key(slot, 'tmp:0')) or size
    end
    hash = not is_error(size) and hash
    lock_hashes[slot], has_locks[slot] = hash, type(size) == 'number'
  end
  return hash
end

-- Makes this a script that has written, without changing anything. From then on, neither SCRIPT KILL nor maxmemory
-- can interrupt it. Returns the node's error if it accepts no writes, or if `needs_memory` and it is above maxmemory.
local function start_writing(slot, needs_memory)
  if writing then
    return nil
  end
  local missing = internal_key(slot, 'tmp:0')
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
  local lock = has_locks[slot] and call('HGET', lock_hashes[slot], key)
  if lock then
    return match(lock, '^(%S*) ?(.*)')
  end
end

local function set_lock(slot, key, detail)
  call('HSET', lock_hashes[slot], key, request.id .. ' ' .. detail)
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
-- runs again if its key is still locked but its result is gone.
local function release_slot(slot)
  local hash = lock_hashes[slot]
  local locks = has_locks[slot] and call('HGETALL', hash) or {}
  local prefix = request.id .. ' '
  for i = 1, #locks, 2 do
    local key, lock = locks[i], locks[i + 1]
    if sub(lock, 1, #prefix) == prefix then
      call('HDEL', hash, key)
      if sub(lock, #prefix + 1, #prefix + 1) == '@' then
        try('KW.EXPIREAT', key, sub(lock, #prefix + 2))
      end
    end
  end
  call('UNLINK', record_key(slot))
end

-- Transaction records ---------------------------------------------------------------------------------------------

-- Returns the step's reply if it is too late to take locks in the slot, because the transaction may have ended.
local function check_deadline(slot)
  local now = now_ms()
  if now > request.deadline_ms or call('MEMORY', 'USAGE', internal_key(slot, 'ended:' .. request.id)) then
    return { 'LATE', now }
  end
end

-- This is the commit point. `program` is the list of strings that a recovery needs to finish the transaction. The
-- lock on the record lets the sweeper find it, and keeps a key-by-key migration away from the slot.
local function create_record(program)
  local record = record_key(request.home_slot)
  call('HSET', record, 'program', cmsgpack.pack(program))
  set_lock(request.home_slot, record, '')
end
