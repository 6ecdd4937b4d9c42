-- The steps that wait for a lock, maintain a transaction's record, and recover a transaction.

local TOMBSTONE_MS = 30000
local SHA1_LENGTH = 40

-- Returns the name of the slot's tombstone, and how long it must last in milliseconds.
local function tombstone_of(slot)
  return slot .. 'ended:' .. request.id, format('%.0f', math.max(match(request.id, '^%d+') - now_ms(), 0) + TOMBSTONE_MS)
end

-- After the commit point: locks an undeclared key and returns the lock's nonce. The lock is tentative, because the
-- transaction may have finished by now. The coordinator checks that with a renew step before it runs a hop. The
-- flag `leaves_tombstone` stops a delayed hop that would lock the key itself.
function steps.acquire()
  local slot, key, nonce = request.key_slots[1], request.keys[1], next_arg()
  local refusal = enter(request.slots) == 'PAUSED' and { 'PAUSED' } or not probe(slot) and { 'MOVED' } or start_writing(slot)
  if refusal then
    return refusal
  elseif request.leaves_tombstone then
    local tombstone, lifetime_ms = tombstone_of(slot)
    call('SET', tombstone, 'GONE', 'PX', lifetime_ms)
  end
  local owner, detail = lock_of(slot, key)
  if owner and owner ~= request.id then
    return { 'CONFLICT', owner }
  elseif owner then
    return { 'OK', match(detail, '^%?(.*)') or '' }
  end
  take_lock(slot, key, '?' .. nonce)
  return { 'OK', nonce }
end

-- Returns the name of the transaction record, or nil and the step's reply.
local function open_home()
  enter()
  local refusal = not probe(request.home_slot) and { 'MOVED' } or start_writing(request.home_slot)
  return not refusal and request.home_slot .. 'txn:' .. request.id, refusal
end

-- Shows that the coordinator is alive, and records which transaction it is waiting for, if any. Also reports whether the
-- given hop has already run in the home slot, which happens when another coordinator has broken a deadlock.
function steps.renew()
  local hop, waits_for = next_arg(), next_arg()
  local record, refusal = open_home()
  if not record or call('HEXISTS', record, 'program') == 0 then
    return refusal or { 'GONE' }
  end
  call('HINCRBY', record, 'heartbeat', 1)
  if waits_for ~= '' then
    call('HSET', record, 'waits_for', waits_for)
  else
    call('HDEL', record, 'waits_for')
  end
  return { 'OK', call('HEXISTS', record, hop) }
end

-- Returns the transaction that this one is waiting for, or an empty string.
function steps.inspect()
  local record, refusal = open_home()
  return refusal or { 'OK', call('HGET', record, 'waits_for') or '' }
end

-- Reports whether the transaction has committed. If it has not, it never will. With the flag `take_over`, the caller
-- is going to finish the transaction, and also gets its program.
function steps.resolve()
  local record, refusal = open_home()
  if not record then
    return refusal
  end
  local tombstone, lifetime_ms = tombstone_of(request.home_slot)
  if call('HEXISTS', record, 'program') == 0 then
    call('SET', tombstone, 'ABORTED', 'NX', 'PX', lifetime_ms)
    return { call('GET', tombstone) }
  end
  if request.take_over then
    call('SET', tombstone, 'GONE', 'PX', lifetime_ms)
  end
  local program = request.take_over and call('HMGET', record, 'protocol', 'resp', 'program') or {}
  for _, field in ipairs(request.take_over and call('HKEYS', record) or {}) do
    if #field == SHA1_LENGTH then
      program[#program + 1], program[#program + 2] = field, call('HGET', record, field)
    end
  end
  return { 'COMMITTED', tonumber(call('HGET', record, 'heartbeat')) or 0, program }
end

-- Samples the locks of the request's slots, and returns the ID of each holder, followed by one of its slots.
function steps.sample()
  enter()
  local reply, seen = { 'OK' }, {}
  for _, slot in ipairs(request.slots) do
    local locks = probe(slot) and call('HRANDFIELD', slot .. 'locks', 16, 'WITHVALUES') or {}
    for i = 2, #locks, 2 do
      local owner = match(locks[i], '^%S*')
      if not seen[owner] then
        seen[owner] = true
        reply[#reply + 1], reply[#reply + 2] = owner, slot
      end
    end
  end
  return reply
end
