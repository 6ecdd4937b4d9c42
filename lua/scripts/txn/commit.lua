-- The commit point of a transaction, which is the creation of its record in the home slot.

-- Returns the step's reply if it is too late to take locks in the slot, because the transaction may have ended.
local function check_deadline(slot)
  local now = now_ms()
  if now > tonumber(match(request.id, '^%d+')) or call('MEMORY', 'USAGE', slot .. 'ended:' .. request.id) then
    return { 'LATE', now }
  end
end

-- Stores what a recovery needs to finish the transaction. `scripts` maps each SHA1 to a table with the `source`. The lock
-- on the record lets the sweeper find it, and keeps a key-by-key migration away from the slot.
local function create_record(protocol, frames, scripts)
  local record = request.home_slot .. 'txn:' .. request.id
  call('HSET', record, 'program', frames, 'protocol', protocol, 'resp', request.resp == 3 and '3' or '2')
  for sha1, script in pairs(scripts) do
    call('HSET', record, sha1, script.source)
  end
  set_lock(request.home_slot, record, '')
end
