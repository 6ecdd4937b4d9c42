-- A later hop. It starts at a key that the transaction has locked, which is the request's only key. With the flag
-- `takes_lock`, it can lock that key itself, unless the slot has a tombstone or the deadline has passed.

local number, nonce, deadlocked_key = next_arg(), next_arg(), next_arg()
local entry_slot = request.key_slots[1]
local record = entry_slot .. 'txn:' .. request.id
local entry_key = request.at_home and record or request.keys[1]
segments = next_list()
if enter() == 'PAUSED' then
  return { 'PAUSED' }
elseif not probe(entry_slot) then
  return { 'MOVED' }
end
local stored = has_locks[entry_slot] and call('HGET', record, number)
if stored then
  return cmsgpack.unpack(stored)
end
local owner, detail = lock_of(entry_slot, entry_key)
local is_held = owner == request.id and (detail == '' or sub(detail, 1, 1) ~= '?' or sub(detail, 2) == nonce)
if not is_held and (owner or not request.takes_lock or check_deadline(entry_slot)) then
  return { 'GONE' }
end
local refusal = request.has_written and start_writing(entry_slot)
if refusal then
  return refusal
end
request.entry_slot, hop.can_lock, hop.wrote = entry_slot, true, request.has_written
hop.deadlocked_key = request.deadlocked and deadlocked_key

function finish(replies)
  refusal = start_writing(entry_slot)
  if refusal then
    return refusal
  elseif not (is_held or availability[entry_key]) then
    take_lock(entry_slot, entry_key, '')
  end
  local continues = hop.suspended or request.has_more
  if continues or not request.releases then
    return store_hop(number, replies, entry_slot, continues)
  elseif overdue then
    restore_overdue_keys()
  end
  local released = {}
  for _, slot in ipairs(request.slots) do
    released[#released + 1] = probe(slot) and not release_slot(slot) and slot or nil
  end
  return hop_result(replies, '', table.concat(released))
end
