-- The first hop. A program that finishes here leaves nothing behind, unless other shards hold locks for it.

local status = request.can_lock and enter(request.slots) or 'NOMODULE'
if status == 'PAUSED' or status == 'RESERVED' or request.distributed and status ~= 'OK' then
  return { status }
end
request.entry_slot, hop.can_lock = request.home_slot, status == 'OK'
local refusal = not probe(request.home_slot) and { 'MOVED' }
  or check_keys()
  or request.distributed and check_deadline(request.home_slot)
  or request.needs_memory and program.kinds ~= 's' and start_writing(request.home_slot, true)
if refusal then
  return refusal
end

-- A hop that was suspended before it wrote can give up, so that the coordinator starts over. It can then lock the other
-- shards, choose a better home, take the token before it locks an undeclared key, or read without locks.
function finish(replies)
  if hop.suspended and not hop.wrote then
    local is_misplaced = request.tries_home or request.may_move and not touched[1]
    if is_misplaced or not hop.can_lock or request.may_restart and not declared[hop.wanted[1]] then
      return { 'RESTART', hop.wanted[1], #touched, status }
    end
  elseif not hop.suspended and not (request.distributed and hop.wrote) then
    return hop_result(replies, '', '')
  end
  return start_writing(request.home_slot, request.needs_memory) or commit(replies)
end
