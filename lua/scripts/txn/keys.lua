-- The state of one hop, and the keys that it uses.

local SUSPENDED = 'The script was suspended'
local EXPIRY_HORIZON_MS = 60000

local hop = {
  can_lock = false, -- whether locks can protect the keys that it has written
  wrote = direct_wrote, -- whether the transaction has changed anything, in this hop or before
  suspended = false,
  wanted = nil, -- list of the keys that it could not use; the next hop starts at the first one
  wanted_is_held = false, -- whether the transaction already has a lock on that key
  watched = nil, -- in a read without locks: the set of keys that it may use
  deadlocked_key = nil, -- the calls that wait for this key fail
  refusal = nil, -- the step's reply, if it cannot continue
  failure = nil, -- the error that ends the current command
  read_only = false, -- whether the current script may only read
  log = nil, -- the new entries of the journal: position, name, key and reply
  resp = 2, -- the current script's redis.setresp()
}

local slot_by_tag = {}
local declared = {} -- the keys that the commands in this hop have declared
local availability, touched, written = {}, {}, {}
local held = {} -- the details of the locks that this transaction already had
local overdue -- keys that would have expired between hops: their real and their temporary expiry times

local function slot_of(key)
  local slot = slot_by_tag[key]
  if not slot then
    --#include slots
    local tag = match(key, '^[^{]*({[^}]+})') or key
    slot = slot_by_tag[tag] or slot_with_number(call('CLUSTER', 'KEYSLOT', key))
    slot_by_tag[tag], slot_by_tag[key] = slot, slot
  end
  return slot
end

local function suspend(refusal)
  hop.suspended, hop.refusal = true, hop.refusal or refusal
  error(SUSPENDED, 0)
end

local function require_writing(slot)
  local refusal = start_writing(slot, request.needs_memory)
  if refusal then
    suspend(refusal)
  end
end

-- Returns whether this hop can use the key. If its expiration is suspended, it gets its expiry time back for the duration
-- of this hop. Time stands still within a script.
local function acquire(key)
  if availability[key] ~= nil then
    return availability[key]
  end
  local slot, owner, detail = slot_of(key), true, nil
  if (not hop.watched or hop.watched[key]) and probe(slot) then
    owner, detail = lock_of(slot, key)
  end
  if owner and owner ~= request.id then
    availability[key] = false
    return false
  elseif detail and detail ~= '' and sub(detail, 1, 1) == '@' then
    require_writing(slot)
    local expiry = tonumber(sub(detail, 2))
    local temporary = math.max(expiry, now_ms() + 1)
    overdue, detail = overdue or {}, ''
    overdue[key] = temporary > expiry and { real = expiry, temporary = temporary } or nil
    try('KW.EXPIREAT', key, format('%.0f', temporary))
    set_lock(slot, key, '')
  end
  if detail then
    held[key] = detail
  end
  availability[key], touched[#touched + 1] = true, key
  return true
end

local function prepare_write(key, other_keys)
  if hop.watched or request.tries_home then
    suspend({ 'WRITE' })
  elseif not writing and (request.step == 'hop' or request.needs_memory) then
    require_writing(request.entry_slot)
  end
  hop.wrote = true
  written[key or false] = true
  for i = 1, other_keys and #other_keys or 0 do
    written[other_keys[i]] = true
  end
end

local function real_expiry(key)
  local expiry, times = call('PEXPIRETIME', key), overdue and overdue[key]
  return times and times.temporary == expiry and times.real or expiry
end

-- Locks the keys that this hop has used, and returns their slots as one string. Until the next hop, these keys must not
-- expire, and their new elements must not reach a blocked client.
local function hold_touched_keys(continues)
  local slots = {}
  for i = 1, #touched do
    local key, detail = touched[i], ''
    local ttl = continues and call('PTTL', key) or -1
    if ttl >= 0 and ttl < EXPIRY_HORIZON_MS and module_loaded then
      detail = format('@%.0f', real_expiry(key))
      call('KW.EXPIREAT', key, -1)
    end
    slots[i] = slot_of(key)
    if not held[key] then
      take_lock(slots[i], key, detail)
    elseif held[key] ~= detail then
      set_lock(slots[i], key, detail)
    end
    if written[key] and continues then
      try('KW.UNBLOCK', 'SOURCE', key)
    end
  end
  return table.concat(slots)
end

-- Undoes the temporary expiry times. A key whose expiration is suspended again has none.
local function restore_overdue_keys()
  for key in pairs(overdue) do
    local expiry = real_expiry(key)
    if expiry > 0 then
      try('KW.EXPIREAT', key, format('%.0f', expiry))
    end
  end
end
