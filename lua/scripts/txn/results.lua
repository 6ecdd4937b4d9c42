-- The end of a hop.

-- Returns a list with the longest prefix, up to a colon, of all keys that the hop has used. See kw_txn_token_prefix().
local function common_prefix()
  local prefix = touched[1]
  for i = 2, #touched do
    while prefix ~= '' and sub(touched[i] .. ':', 1, #prefix + 1) ~= prefix .. ':' do
      prefix = match(sub(prefix, 1, 256), '^(.*):') or ''
    end
  end
  return { prefix }
end

-- take_hop_result() in cluster/txn/step_replies.c reads these fields and names the flags. A slot list is one string.
local function hop_result(replies, locked_slots, released_slots)
  local log = hop.suspended and hop.log[1] and cmsgpack.pack(hop.log) or ''
  local wanted = hop.wanted or {}
  local flags = (hop.wrote and 1 or 0) + (hop.wanted_is_held and 2 or 0) + (hop.log == direct_log and 0 or 4)
  local prefix = request.has_undeclared and common_prefix() or {}
  local result = { 'OK', flags, replies, locked_slots, released_slots, prefix, log, wanted[1] }
  for i = 2, #wanted do
    result[#result + 1] = wanted[i]
  end
  return result
end

-- Ends a hop that leaves locks behind, also in `slots`. Storing its result in the same step makes the hop idempotent.
local function store_hop(number, replies, slots, continues)
  local result = hop_result(replies, slots .. hold_touched_keys(continues), '')
  if overdue then
    restore_overdue_keys()
  end
  call('HSET', request.entry_slot .. 'txn:' .. request.id, number, cmsgpack.pack(result))
  return result
end

-- Ends the first hop of a transaction that continues on other shards. This is the commit point, which stores what a
-- recovery needs. The lock on the record lets the sweeper find it, and keeps a key-by-key migration away from the slot.
local function commit(replies)
  for i, key in ipairs(request.keys) do
    if not availability[key] then
      take_lock(request.key_slots[i], key, '')
    end
  end
  local record = request.home_slot .. 'txn:' .. request.id
  call('HSET', record, 'program', table.concat(program.frames), 'protocol', 'hops', 'resp', request.resp == 3 and '3' or '2')
  for sha1, script in pairs(program.scripts) do
    call('HSET', record, sha1, script.source)
  end
  set_lock(request.home_slot, record, '')
  return store_hop('0', replies, request.home_slot .. table.concat(request.key_slots), hop.suspended)
end
