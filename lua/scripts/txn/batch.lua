-- The steps of a batch, which is a transaction whose commands each use one slot. No command depends on another shard's
-- replies, so a batch needs no journal.

--#include constants
--#include locks
--#include commit
--#include parse_frame
--#include frames

local steps = {}

-- `commands` has the slot and the frame of each command.
local function run_all(commands)
  local replies = {}
  for i = 2, #commands, 2 do
    replies[i / 2] = run_frame(commands[i], request.writes)
  end
  return { 'OK', replies }
end

-- Runs one shard's part of a read without locks. The coordinator is watching the keys.
function steps.read(commands)
  if request.can_lock then
    enter()
  end
  return check_keys() or run_all(commands)
end

-- Runs the home shard's commands if none of their keys is locked. With the flag `distributed`, other shards hold
-- locks, and this is the commit point. The record then keeps the other shards' commands.
function steps.begin(commands)
  local status = request.can_lock and enter(request.slots) or 'NOMODULE'
  if status == 'RESERVED' or request.distributed and status ~= 'OK' then
    return { status }
  end
  local refusal = not probe(request.home_slot) and { 'MOVED' }
    or check_keys()
    or request.distributed and check_deadline(request.home_slot)
    or (request.writes or request.distributed) and start_writing(request.home_slot, request.needs_memory)
  if refusal then
    return refusal
  end
  if request.distributed then
    create_record('batch', next_arg(), {})
  end
  return run_all(commands)
end

-- Runs a participant's commands and releases its locks. The commands of a slot whose locks are gone have already run.
-- Their replies are lost, which a zero indicates.
function steps.apply(commands)
  enter()
  local pending = {}
  for i, key in ipairs(request.keys) do
    local slot = request.key_slots[i]
    if not probe(slot) then
      return { 'MOVED' }
    end
    pending[slot] = pending[slot] or lock_of(slot, key) == request.id
  end
  local refusal = start_writing(request.key_slots[1])
  if refusal then
    return refusal
  end
  local replies = {}
  for i = 2, #commands, 2 do
    replies[i / 2] = pending[commands[i - 1]] and run_frame(commands[i], true) or 0
  end
  for slot, is_pending in pairs(pending) do
    if is_pending then
      release_slot(slot)
    end
  end
  return { 'OK', replies }
end

read_request()
return steps[request.step](next_list())
