-- Jobs: a queue in a stream. An entry stays in it until its job is done or given up, so the length of the stream is the number of
-- unfinished jobs, and nothing that waits is ever trimmed away.
--
-- `due` is a sorted set of the jobs that somebody has, or that wait to be tried again: each with the time at which anybody may
-- take it. A worker that died and a job that failed are the same thing from then on. `dead` is the stream of jobs given up.
--
-- Who has a job is told by the number of the try, which the stream's group counts. So workers need no names, and a worker
-- that comes back after its lease cannot end the try of another.

local GROUP = 'keyway' -- and its only consumer
local DEAD_MOST = 10000
local DELAY_MOST_MS = 3600000

-- Which try of this job is the last so far; nil when there is no such job, or nobody has taken it.
local function last_try(jobs, id)
  local found = redis.pcall('XPENDING', jobs, GROUP, id, id, 1)[1]
  return found and found[4]
end

local function finish(jobs, due, id)
  redis.call('XACK', jobs, GROUP, id)
  redis.call('XDEL', jobs, id)
  redis.call('ZREM', due, id)
end

local function give_up(jobs, due, dead, id, try)
  local entry = redis.call('XRANGE', jobs, id, id)[1]
  if entry then redis.call('XADD', dead, 'MAXLEN', '~', DEAD_MOST, '*', 'job', entry[2][2], 'id', id, 'tries', try) end
  finish(jobs, due, id)
end

-- Entries that nobody has had yet. The group is made when it is first missed.
local function read_new(jobs, count)
  local function read(call)
    return call('XREADGROUP', 'GROUP', GROUP, GROUP, 'COUNT', count, 'STREAMS', jobs, '>')
  end
  local found = read(redis.pcall)
  if found and found.err then
    if redis.call('EXISTS', jobs) == 0 then return {} end
    redis.call('XGROUP', 'CREATE', jobs, GROUP, 0)
    found = read(redis.call)
  end
  return found and found[1][2] or {}
end

define('kw_job_add', 'jobs', 'job [cap:1]', function(keys, job, cap)
  if cap and redis.call('XLEN', keys[1]) >= cap then return false end
  return redis.call('XADD', keys[1], '*', 'job', job)
end)

define('kw_job_claim', 'jobs due dead', 'count:1 lease_ms:1 tries:1', function(keys, count, lease_ms, tries)
  local jobs, due, dead = unpack(keys)
  local now, out = now_ms(), {}
  local function take(entry, try)
    redis.call('ZADD', due, now + lease_ms, entry[1])
    out[#out + 1] = { entry[1], try, entry[2][2] }
  end

  for _, id in ipairs(redis.call('ZRANGEBYSCORE', due, '-inf', now, 'LIMIT', 0, count)) do
    local try = last_try(jobs, id)
    if not try then
      redis.call('ZREM', due, id) -- somebody has deleted the stream, or this entry
    elseif try >= tries then
      give_up(jobs, due, dead, id, try)
    else
      local entry = redis.call('XCLAIM', jobs, GROUP, GROUP, 0, id)[1]
      if entry then take(entry, try + 1) else finish(jobs, due, id) end
    end
  end
  if #out < count then
    for _, entry in ipairs(read_new(jobs, count - #out)) do take(entry, 1) end
  end
  return out
end)

define('kw_job_ack', 'jobs due', 'id try:1', function(keys, id, try)
  if last_try(keys[1], id) ~= try then return 0 end
  finish(keys[1], keys[2], id)
  return 1
end, 'allow-oom')

define('kw_job_extend', 'jobs due', 'id try:1 lease_ms:1', function(keys, id, try, lease_ms)
  if last_try(keys[1], id) ~= try then return 0 end
  redis.call('ZADD', keys[2], now_ms() + lease_ms, id)
  return 1
end)

-- Answers after how many milliseconds the job is tried again, -1 when that was the last try, nil when it is another's.
define('kw_job_retry', 'jobs due dead', 'id try:1 tries:1 delay_ms:0 [most_ms:0]', function(keys, id, try, tries, delay_ms, most_ms)
  local jobs, due, dead = unpack(keys)
  if last_try(jobs, id) ~= try then return false end
  if try >= tries then
    give_up(jobs, due, dead, id, try)
    return -1
  end
  local wait_ms = math.min(delay_ms * 2 ^ math.min(try - 1, 50), most_ms or DELAY_MOST_MS)
  redis.call('ZADD', due, now_ms() + wait_ms, id)
  return wait_ms
end)
