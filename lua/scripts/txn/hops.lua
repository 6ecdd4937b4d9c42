-- The steps of a transaction that runs in hops: one with scripts, or with commands that span slots. Follows sandbox.lua.
--
-- Each command of the program has a kind: "s" for a script, "e" for a command that needs emulation, and "r" or "w" for
-- one that reads or writes a single slot. A run of single-slot commands is executed together, like one script.

local FORWARDED_DEADLINE_MS = 500

local declared = {} -- the keys that the commands in this hop have declared

-- Programs --------------------------------------------------------------------------------------------------------

local function declare(keys)
  for _, key in ipairs(keys) do
    declared[key] = true
  end
  return keys
end

local function run_script_frame(program, frame)
  local args = parse_frame(frame)
  local keys, script_args, read_only = split_script_call(args, 1)
  return { run_script(program.scripts[args[2]], declare(keys), script_args, read_only) }
end

local function run_emulated_frame(frame)
  local args = parse_frame(frame)
  local spec = spec_of(args)
  local keys, writes = declare(spec and keys_of(spec, args) or {}), spec and sub(spec, 1, 1) == 'w'
  if not keys[1] then
    return invoke(args[1], nil, nil, false, run_frame, frame, writes) -- the server reports what is wrong
  end
  local reply = create_emulator(true)(args, keys, writes)
  return type(reply) == 'table' and reply.client_reply or { reply }
end

local function run_single_slot_frames(program, first)
  local replies, complete = {}, true
  for i = first, #program.frames do
    local kind, frame = sub(program.kinds, i, i), program.frames[i]
    if kind ~= 'r' and kind ~= 'w' then
      break
    end
    local args = sub(frame, 1, 1) == '*' and parse_frame(frame)
    local spec = args and spec_of(args)
    local keys = declare(spec and keys_of(spec, args) or {})
    local done, reply = attempt(kind, keys[1], keys, kind == 'w', run_frame, frame, kind == 'w')
    replies[#replies + 1], complete = done and (is_error(reply) and { reply } or reply), complete and done
  end
  if not complete then
    suspend()
  end
  return replies
end

-- Runs the command at `index`, or the run of single-slot commands that starts there. Returns a list of replies.
local function run_next(program, index)
  local kind, frame = sub(program.kinds, index, index), program.frames[index]
  if kind == 's' then
    return { run_script_frame(program, frame) }
  elseif kind == 'e' then
    return { run_emulated_frame(frame) }
  end
  return run_single_slot_frames(program, index)
end

-- Runs commands until one is suspended, and returns the replies of those that have finished.
local function run_program(program, segments)
  local replies = {}
  while #replies < #program.frames do
    open_journal(segments)
    segments = nil
    local succeeded, results = pcall(run_next, program, #replies + 1)
    close_journal()
    if hop.failure or not (succeeded or hop.suspended) then
      results = { { hop.failure or { err = 'ERR ' .. tostring(results) } } }
      hop.failure, hop.suspended, hop.wanted = nil, false, nil
    end
    if hop.suspended then
      break
    end
    for _, reply in ipairs(results) do
      replies[#replies + 1] = reply
    end
  end
  return replies
end

local function read_program()
  local program = { kinds = request.kinds, frames = request.frames, scripts = {} }
  local scripts = next_list()
  for i = 1, #scripts, 2 do
    local sha1 = scripts[i]
    program.scripts[sha1] = sha1 == EMBEDDED.sha1 and EMBEDDED or { sha1 = sha1, source = scripts[i + 1] }
  end
  return program
end

local function program_for_record(program)
  local list = { 'hops', tostring(request.resp), table.concat(program.frames) }
  for sha1, script in pairs(program.scripts) do
    list[#list + 1], list[#list + 2] = sha1, script.source
  end
  return list
end

-- Results ---------------------------------------------------------------------------------------------------------

local function list_of(set)
  local list = {}
  for member in pairs(set) do
    list[#list + 1] = member
  end
  return list
end

-- cluster/txn/coordinator.c reads these fields in order. direct.lua builds the same list.
local function hop_result(replies, locked_slots, released_slots)
  return {
    'OK',
    hop.wrote and 1 or 0,
    replies,
    hop.suspended and log_length > 0 and packed_log() or '',
    hop.wanted or {},
    hop.wanted_is_held and 1 or 0,
    list_of(locked_slots or {}),
    released_slots or {},
  }
end

-- Ends a hop that leaves locks behind. Storing its result in the same step makes the hop idempotent.
local function store_hop(number, replies, slots, continues)
  hold_touched_keys(slots, continues)
  restore_overdue_keys()
  local result = hop_result(replies, slots)
  call('HSET', record_key(request.entry_slot), number, cmsgpack.pack(result))
  return result
end

-- Ends the first hop of a transaction that continues on other shards. This is the commit point.
local function commit(program, replies)
  local slots = { [request.home_slot] = true }
  for i, key in ipairs(request.keys) do
    local slot = request.key_slots[i]
    slots[slot] = true
    if not availability[key] then
      take_lock(slot, key, '')
    end
  end
  create_record(program_for_record(program))
  return store_hop(0, replies, slots, hop.suspended)
end

-- Steps -----------------------------------------------------------------------------------------------------------

local steps = {}

-- Returns whether a first hop that was suspended should give up, so that the coordinator can start over. It can then
-- lock the other shards, choose a better home, take the token before it locks an undeclared key, or read without locks.
local function should_restart()
  if hop.wrote then
    return false
  elseif request.tries_home then
    return true
  end
  return not hop.can_lock or request.may_move and not touched[1] or request.may_restart and not declared[hop.wanted[1]]
end

-- The first hop. A program that finishes here leaves nothing behind, unless other shards hold locks for it.
function steps.begin(program)
  local status = direct.status
  if status == 'PAUSED' or status == 'RESERVED' or request.distributed and status ~= 'OK' then
    return { status }
  end
  request.entry_slot, hop.can_lock, hop.wrote = request.home_slot, status == 'OK', direct.wrote
  local refusal = not probe(request.home_slot) and { 'MOVED' }
    or check_keys()
    or request.distributed and check_deadline(request.home_slot)
    or request.needs_memory and program.kinds ~= 's' and start_writing(request.home_slot, true)
  if refusal then
    return refusal
  end
  local replies = run_program(program)
  if hop.refusal then
    return hop.refusal
  elseif hop.suspended and should_restart() then
    return { 'RESTART', hop.wanted[1], #touched, status }
  elseif not hop.suspended and not (request.distributed and hop.wrote) then
    return hop_result(replies)
  end
  return start_writing(request.home_slot, request.needs_memory) or commit(program, replies)
end

-- A later hop. It starts at a key that the transaction has locked, which is the request's only key. With the flag
-- `takes_lock`, it can lock that key itself, unless the slot has a tombstone or the deadline has passed.
function steps.hop(program)
  local number, nonce, deadlocked_key, segments = next_arg(), next_arg(), next_arg(), next_list()
  local slot, key = request.key_slots[1], request.at_home and record_key(request.home_slot) or request.keys[1]
  if enter() == 'PAUSED' then
    return { 'PAUSED' }
  elseif not probe(slot) then
    return { 'MOVED' }
  end
  local stored = has_locks[slot] and call('HGET', record_key(slot), number)
  if stored then
    return cmsgpack.unpack(stored)
  end
  local owner, detail = lock_of(slot, key)
  local is_held = owner == request.id and (sub(detail, 1, 1) ~= '?' or sub(detail, 2) == nonce)
  if not is_held and (owner or not request.takes_lock or check_deadline(slot)) then
    return { 'GONE' }
  end
  local refusal = request.has_written and start_writing(slot)
  if refusal then
    return refusal
  end
  request.entry_slot, hop.can_lock, hop.wrote = slot, true, request.has_written
  hop.deadlocked_key = request.deadlocked and deadlocked_key
  local replies = run_program(program, segments)
  refusal = hop.refusal or start_writing(slot)
  if refusal then
    return refusal
  end
  if not (is_held or availability[key]) then
    take_lock(slot, key, '')
  end
  local continues = hop.suspended or request.has_more
  if continues or not request.releases then
    return store_hop(number, replies, { [slot] = true }, continues)
  end
  restore_overdue_keys()
  local released = {}
  for _, text in ipairs(request.slots) do
    if probe(tonumber(text)) then
      release_slot(tonumber(text))
      released[#released + 1] = tonumber(text)
    end
  end
  return hop_result(replies, nil, released)
end

-- A hop of a read without locks. It may use only the request's keys, which the coordinator is watching.
function steps.read(program)
  local _, _, _, segments = next_arg(), next_arg(), next_arg(), next_list()
  if request.can_lock then
    enter()
  end
  hop.watched = {}
  for _, key in ipairs(request.keys) do
    hop.watched[key] = true
  end
  local refusal = check_keys()
  local replies = not refusal and run_program(program, segments)
  return refusal or hop.refusal or hop_result(replies)
end

-- Forwarded calls -------------------------------------------------------------------------------------------------

-- Starts a transaction for a forwarded script that has written, and returns its ID.
local function escalate(keys, unique)
  request.id = format('%.0f-%d-N-%s', now_ms() + FORWARDED_DEADLINE_MS, request.home_slot, unique)
  request.keys, request.key_slots = keys, {}
  for i = 1, #keys do
    request.key_slots[i] = request.home_slot
  end
  local call_args = {}
  for i = 5, #ARGV do
    call_args[i - 4] = ARGV[i]
  end
  start_writing(request.home_slot)
  commit({ frames = { build_frame(call_args) }, scripts = { [EMBEDDED.sha1] = EMBEDDED } }, {})
  return request.id
end

-- The proxy forwards a script whose declared keys share a slot like any other command, without a coordinator:
--
--   EVALSHA <this script> 1 <first key> <slot> <resp> <unique ID> <max bytes> EVALSHA <script> <numkeys> ...
--
-- The unique ID is empty if the script must not take locks. The reply is the script's own, unless the script needs
-- another shard. It is then an error that makes the proxy start a coordinator.
local function run_forwarded()
  local slot, unique = tonumber(ARGV[1]), ARGV[3]
  request = { forwarded = true, home_slot = slot, entry_slot = slot, resp = tonumber(ARGV[2]), max_bytes = tonumber(ARGV[4]) }
  if direct.status == 'PAUSED' or not probe(slot) then
    try('KW.REJECT', slot)
    return { err = 'TRYAGAIN Multiple keys request during rehashing of slot' }
  end
  hop.can_lock, hop.wrote = direct.status == 'OK', direct.wrote
  local keys, args, read_only = split_script_call(ARGV, 5)
  for _, key in ipairs(keys) do
    slot_by_tag[key] = slot
  end
  open_journal()
  local result = run_script(EMBEDDED, keys, args, read_only)
  if not hop.suspended then
    redis.setresp(hop.resp)
    return result
  elseif hop.failure or hop.refusal and hop.refusal.err then
    return hop.failure or hop.refusal
  end
  if module_loaded then
    try('KW.REJECT', slot) -- keeps the client's pipelined commands in order
  end
  local restart = 'KWRESTART ' .. EMBEDDED.sha1 .. unique
  return { err = hop.wrote and 'KWSUSPENDED ' .. escalate((split_script_call(ARGV, 5)), unique) or restart }
end

if KEYS[1] then
  return run_forwarded()
end
for i, key in ipairs(request.keys) do
  slot_by_tag[key] = request.key_slots[i]
end
local program = read_program()
local reply = steps[request.step](program)
if program.kinds == 's' then
  redis.setresp(hop.resp) -- affects how the server converts booleans
end
return reply
