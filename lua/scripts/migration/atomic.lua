-- Reports or changes the server's own migration of a window, in the same way on Redis and Valkey. It is read-only, so it
-- also runs while the source has paused its writes.
--
-- ARGV: deadline, "source" or "target", the action, a node ID, then the first and the last slot of each range.
--
--   status   Changes nothing.
--   start    Starts a job, with the ID as its target. Redis starts it on the target, and Valkey on the source.
--   cancel   Cancels the job, unless it is committed. Valkey can only cancel on the source.
--   revoke   On the source: also cancels a committed job, if the ID is its target.
--   forget   Like revoke, but first removes that node from this node's view of the cluster.
--
-- Returns the state after the action: the job's state, its other node, its last error, whether the node is too busy to
-- start a job, whether the user may run all actions, CLUSTER NODES, and INFO. The states are:
--
--   none       There is no unfinished job.
--   running
--   committed  On the source: the target has been told to take the slots, and may do so at any time.
--   failed     Redis only. The target will retry, and both nodes reject SETSLOT until the job is canceled.
local is_source, action, node_id = ARGV[2] == 'source', ARGV[3], ARGV[4]
local is_valkey = redis.SERVER_NAME == 'valkey'

if action == 'start' or action == 'revoke' then
  --#include ../deadline
end

local STATES = {
  completed = 'none',
  canceled = 'none',
  success = 'none',
  cancelled = 'none',
  failed = is_valkey and 'none' or 'failed',
  ['stream-eof'] = 'committed',
  ['failover-granted'] = is_source and 'committed' or 'running',
}

local function command(valkey_form, redis_form)
  return is_valkey and valkey_form or redis_form
end
local LIST = command({ 'CLUSTER', 'GETSLOTMIGRATIONS' }, { 'CLUSTER', 'MIGRATION', 'STATUS', 'ALL' })
local CANCEL = command({ 'CLUSTER', 'CANCELSLOTMIGRATIONS' }, { 'CLUSTER', 'MIGRATION', 'CANCEL', 'ALL' })
local START = command({ 'CLUSTER', 'MIGRATESLOTS', 'SLOTSRANGE' }, { 'CLUSTER', 'MIGRATION', 'IMPORT' })
for i = 5, #ARGV do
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
    if job.first_slot == ARGV[5] then
      own = own or job
    elseif job.state == 'running' or job.state == 'committed' then
      is_busy = is_busy or is_source or not is_valkey -- only a Valkey target can import from several sources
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
    and is_allowed({ 'CLUSTER', 'FORGET', node_id }) and is_allowed({ 'CONFIG', 'SET', 'name', 'value' })
end

local job, is_busy = find_job()
local reply = nil
if action == 'start' then
  reply = not is_busy and redis.pcall(unpack(START))
elseif action ~= 'status' and job.state ~= 'none' and (is_source or not is_valkey) then
  local may_revoke = action ~= 'cancel' and job.state == 'committed' and job.peer == node_id
  if may_revoke and action == 'forget' then
    local forgotten = redis.pcall('CLUSTER', 'FORGET', node_id)
    if forgotten.err and not forgotten.err:find('Unknown node') then
      return forgotten
    end
  end
  reply = (may_revoke or job.state ~= 'committed') and redis.pcall(unpack(CANCEL))
end
if reply then
  job = find_job()
  job.problem = type(reply) == 'table' and reply.err or job.problem
end

-- If the source cannot fork at once, Redis makes the job wait for 'repl-diskless-sync-delay'.
local info = redis.call('INFO', 'replication', 'memory', 'persistence')
if is_source and action == 'status' and (info:find('rdb_bgsave_in_progress:1') or info:find('aof_rewrite_in_progress:1')) then
  is_busy = true
end
local is_able = may_run_all_actions()
return { job.state, job.peer, job.problem, is_busy and 1 or 0, is_able and 1 or 0, redis.call('CLUSTER', 'NODES'), info }
