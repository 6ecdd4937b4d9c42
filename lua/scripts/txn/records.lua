-- The steps that wait for a lock, maintain a transaction's record, and recover a transaction.

local TOMBSTONE_MS = 30000
local MAX_PRUNED = 100
local SHA1_LENGTH = 40

-- A volatile-* policy could evict a tombstone that expires. It then gets no expiry, and a later one deletes it.
local function leave_tombstone(slot, outcome)
  local index, now = slot .. 'ended:', now_ms()
  local tombstone, lifetime_ms = index .. request.id, math.max(match(request.id, '^%d+') - now, 0) + TOMBSTONE_MS
  local memory = try('INFO', 'memory')
  if not is_error(memory) and (find(memory, '\nmaxmemory:0\r') or not find(memory, '\nmaxmemory_policy:volatile')) then
    call('SET', tombstone, outcome, 'PX', format('%.0f', lifetime_ms))
    return
  end
  for _, expired in ipairs(call('ZRANGEBYSCORE', index, 0, format('%.0f', now), 'LIMIT', 0, MAX_PRUNED)) do
    call('DEL', expired)
    call('ZREM', index, expired)
  end
  call('SET', tombstone, outcome)
  call('ZADD', index, format('%.0f', now + lifetime_ms), tombstone)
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
    leave_tombstone(slot, 'GONE')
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
  if call('HEXISTS', record, 'program') == 0 then
    local outcome = call('GET', request.home_slot .. 'ended:' .. request.id)
    if not outcome then
      leave_tombstone(request.home_slot, 'ABORTED')
    end
    return { outcome or 'ABORTED' }
  end
  if request.take_over then
    leave_tombstone(request.home_slot, 'GONE')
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
