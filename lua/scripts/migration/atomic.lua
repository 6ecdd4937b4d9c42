-- Reports or changes the server's own migration of a window, in the same way on Redis and Valkey. It is read-only, so it
-- also runs while the source has paused its writes. module/migration/handover_guard.c guards the handover.
--
-- ARGV: deadline, "source" or "target", the action, the other node's ID, the length of a permit in milliseconds, the
-- number of the target's replicas, the window's ID, then the first and the last slot of each range.
--
--   status   Changes nothing.
--   permit   Makes the module guard the window's job, and permits its handover.
--   start    The same, and starts a job. Redis starts it on the target, and Valkey on the source.
--   cancel   Cancels the job, unless it is committed. Valkey has no command for that on the target, so the module does it.
--   revoke   On the source: also cancels a committed job, and takes the slots back with a new epoch.
--
-- Returns the state after the action: the job's state, its other node, its last error, whether it has moved the slots,
-- whether the node is too busy to start a job, whether it can run all actions, CLUSTER NODES, and INFO. The states are:
--
--   none       There is no unfinished job.
--   running
--   committed  On the source: the target has been told to take the slots, and may have done so.
--   failed     The job must be canceled. Either the source's stream lacks a write, or a Redis target will retry. Until
--              then, both nodes reject SETSLOT.
local is_source, action, node_id = ARGV[2] == 'source', ARGV[3], ARGV[4]
local is_valkey = redis.SERVER_NAME == 'valkey'
local FIRST_SLOT = 8

if action == 'start' or action == 'revoke' then
  --#include ../deadline
end

local STATES = {
  completed = 'none',
  canceled = 'none',
  success = 'none',
  cancelled = 'none',
  failed = is_valkey and 'none' or 'failed',
}

local function command(valkey_form, redis_form)
  return is_valkey and valkey_form or redis_form
end
local LIST = command({ 'CLUSTER', 'GETSLOTMIGRATIONS' }, { 'CLUSTER', 'MIGRATION', 'STATUS', 'ALL' })
local VALKEY_CANCEL = is_source and { 'CLUSTER', 'CANCELSLOTMIGRATIONS' } or { 'KW.HANDOVER', 'CANCEL' }
local CANCEL = command(VALKEY_CANCEL, { 'CLUSTER', 'MIGRATION', 'CANCEL', 'ALL' })
local START = command({ 'CLUSTER', 'MIGRATESLOTS', 'SLOTSRANGE' }, { 'CLUSTER', 'MIGRATION', 'IMPORT' })
for i = FIRST_SLOT, #ARGV do
  START[#START + 1] = ARGV[i]
end
if is_valkey then
  START[#START + 1] = 'NODE'
  START[#START + 1] = node_id
end

local function parse_job(fields)
  local job = {}
  for i = 1, #fields, 2 do
    job[fields[i]] = fields[i + 1]
  end
  return {
    state = STATES[job.state] or 'running',
    has_moved = job.state == 'completed' or job.state == 'success',
    first_slot = (job.slots or job.slot_ranges):match('%d+'),
    peer = is_source and (job.dest or job.target_node) or job.source or job.source_node or '',
    problem = job.last_error or job.message or '',
  }
end

-- Returns the window's latest job, and whether another job is in the way. Both servers list the newest job first. A
-- server without atomic migration, which a failover may have promoted, returns an error and so has no jobs.
local function find_job()
  local own, is_busy = nil, false
  for _, fields in ipairs(redis.pcall(unpack(LIST))) do
    local job = parse_job(fields)
    if job.first_slot == ARGV[FIRST_SLOT] then
      own = own or job
    elseif job.state == 'running' then
      is_busy = true
    end
  end
  return own or { state = 'none', peer = '', problem = '' }, is_busy
end

local function is_allowed(args)
  local is_known, allowed = pcall(redis.acl_check_cmd, unpack(args))
  return is_known and allowed
end

local function may_run_all_actions()
  return is_allowed(LIST) and is_allowed(CANCEL) and is_allowed({ START[1], START[2], START[3], '0', '0', 'NODE', node_id })
    and is_allowed({ 'KW.HANDOVER' }) and is_allowed({ 'KW.TAKEN' })
    and is_allowed(command({ 'CLUSTER', 'FLUSHSLOT', '0' }, { 'TRIMSLOTS', 'RANGES', '1', '0', '0' }))
end

local function is_committed()
  return redis.pcall('KW.HANDOVER').ok == 'committed'
end

local job, is_busy = find_job()
local reply = nil
if action == 'permit' or action == 'start' then
  -- A late permit only guards the job. Failing instead would make the leader wait.
  local now = redis.call('TIME')
  local is_late = now[1] * 1000000 + now[2] > tonumber(ARGV[1])
  redis.call('KW.HANDOVER', 'PERMIT', ARGV[FIRST_SLOT], node_id, is_late and 0 or ARGV[5], ARGV[6], ARGV[7])
  reply = action == 'start' and not is_busy and redis.pcall(unpack(START))
elseif action ~= 'status' then
  if action == 'revoke' and is_committed() then
    redis.call('CLUSTER', 'BUMPEPOCH') -- outbids a claim that a replaced target sent before it failed
    redis.call('KW.HANDOVER', 'REVOKE')
  end
  reply = job.state ~= 'none' and not is_committed() and redis.pcall(unpack(CANCEL))
end
if reply then
  job = find_job()
  job.problem = type(reply) == 'table' and reply.err or job.problem
end

if job.state == 'running' and action == 'status' and redis.pcall('KW.HANDOVER').ok == 'incomplete' then
  job.state = 'failed'
  job.problem = 'the server has left a write out of its stream, such as MSETEX or one after a script in MULTI'
end

-- If the source cannot fork at once, Redis makes the job wait for 'repl-diskless-sync-delay'.
local info = redis.call('INFO', 'replication', 'memory', 'persistence')
if is_source and action == 'status' and (info:find('rdb_bgsave_in_progress:1') or info:find('aof_rewrite_in_progress:1')) then
  is_busy = true
end
return {
  is_committed() and 'committed' or job.state,
  job.peer,
  job.problem,
  job.has_moved and 1 or 0,
  is_busy and 1 or 0,
  may_run_all_actions() and 1 or 0,
  redis.call('CLUSTER', 'NODES'),
  info,
}
