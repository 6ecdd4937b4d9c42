-- The proxy forwards a script whose declared keys share a slot like any other command, without a coordinator:
--
--   EVALSHA <this script> 1 <first key> <slot> <resp> <unique ID> <max bytes> EVALSHA <script> <numkeys> ...
--
-- The unique ID is empty if the script must not take locks. The reply is the script's own, unless the script needs
-- another shard. It is then an error that makes the proxy start a coordinator.

local FORWARDED_DEADLINE_MS = 500

local slot, unique = ARGV[1], ARGV[3]
request = { forwarded = true, home_slot = slot, entry_slot = slot, resp = tonumber(ARGV[2]), max_bytes = ARGV[4] }
request.keys, request.key_slots = split_script_call(ARGV, 5), {}
for i, key in ipairs(request.keys) do
  request.key_slots[i], slot_by_tag[key] = slot, slot
end
program = { kinds = 's', frames = { '' }, scripts = { [EMBEDDED.sha1] = EMBEDDED } }

local status = unique ~= '' and enter()
if status == 'PAUSED' or not probe(slot) then
  try('KW.REJECT', slot)
  return { err = 'TRYAGAIN Multiple keys request during rehashing of slot' }
end
hop.can_lock = status == 'OK'

-- Starts a transaction for a script that has written, and returns its ID.
local function escalate()
  local parts = { '*' .. #ARGV - 4 .. '\r\n' }
  for i = 5, #ARGV do
    parts[i - 3] = '$' .. #ARGV[i] .. '\r\n' .. ARGV[i] .. '\r\n'
  end
  program.frames = parts
  request.id = format('%.0f-%d-N-%s', now_ms() + FORWARDED_DEADLINE_MS, call('CLUSTER', 'KEYSLOT', slot), unique)
  start_writing(slot)
  commit({})
  return request.id
end

function finish(replies)
  if not hop.suspended then
    return replies[1][1]
  elseif hop.refusal and hop.refusal.err then
    return hop.refusal
  elseif module_loaded then
    try('KW.REJECT', slot) -- keeps the client's pipelined commands in order
  end
  return { err = hop.wrote and 'KWSUSPENDED ' .. escalate() or 'KWRESTART ' .. EMBEDDED.sha1 .. unique }
end
