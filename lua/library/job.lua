-- Job queues. Each one is a stream. An entry stays there until its job is done or has finally failed, so the stream's length
-- is the number of unfinished jobs, and no waiting job is ever trimmed.
--
-- `due` is a sorted set of the jobs that are leased or waiting for a retry, scored by the time when any worker may claim
-- them. From then on, a crashed worker and a failed job are handled alike. `dead` is the dead-letter stream.
--
-- The attempt number, which the consumer group counts, identifies a job's owner. Workers therefore need no names, and a
-- worker that returns after its lease has expired cannot finish another worker's attempt.

local GROUP = 'keyway' -- also the name of the consumer that has the leased jobs
local WAITING = 'waiting' -- the consumer that has the jobs whose attempt has failed
local MAX_DEAD_JOBS = 10000
local MAX_DELAY_MS = 3600000

-- Returns the number of the job's latest attempt, and whether that attempt has failed. Returns nil if the job does not exist
-- or has never been claimed.
local function current_attempt(jobs, id)
  local found = redis.pcall('XPENDING', jobs, GROUP, id, id, 1)[1]
  if found then
    return found[4], found[2] == WAITING
  end
end

local function remove_job(jobs, due, id)
  redis.call('XACK', jobs, GROUP, id)
  redis.call('XDEL', jobs, id)
  redis.call('ZREM', due, id)
end

local function move_to_dead(jobs, due, dead, id, attempt)
  local entry = redis.call('XRANGE', jobs, id, id)[1]
  if entry then
    redis.call('XADD', dead, 'MAXLEN', '~', MAX_DEAD_JOBS, '*', 'job', entry[2][2], 'id', id, 'tries', attempt)
  end
  remove_job(jobs, due, id)
end

-- Returns entries that have never been claimed. Creates the consumer group if it is missing.
local function read_new_jobs(jobs, count)
  local function read(call)
    return call('XREADGROUP', 'GROUP', GROUP, GROUP, 'COUNT', count, 'STREAMS', jobs, '>')
  end
  local found = read(redis.pcall)
  if found and found.err then
    if redis.call('EXISTS', jobs) == 0 then
      return {}
    end
    redis.call('XGROUP', 'CREATE', jobs, GROUP, 0)
    found = read(redis.call)
  end
  return found and found[1][2] or {}
end

define('kw_job_add', 'jobs', 'job [cap:1]', function(keys, job, capacity)
  if capacity and redis.call('XLEN', keys[1]) >= capacity then
    return false
  end
  return redis.call('XADD', keys[1], '*', 'job', job)
end)

define('kw_job_claim', 'jobs due dead', 'count:1 lease_ms:1 tries:1', function(keys, count, lease_ms, max_attempts)
  local jobs, due, dead = unpack(keys)
  local now, claimed = now_ms(), {}
  local function lease(entry, attempt)
    redis.call('ZADD', due, now + lease_ms, entry[1])
    claimed[#claimed + 1] = { entry[1], attempt, entry[2][2] }
  end

  local function take_due(id)
    local attempt = current_attempt(jobs, id)
    if not attempt then
      redis.call('ZREM', due, id) -- the stream or this entry has been deleted
    elseif attempt >= max_attempts then
      move_to_dead(jobs, due, dead, id, attempt)
    else
      local entry = redis.call('XCLAIM', jobs, GROUP, GROUP, 0, id)[1]
      if entry then
        lease(entry, attempt + 1)
      else
        remove_job(jobs, due, id)
      end
    end
  end

  -- A due job that has no attempt left does not count. The limit on those keeps the call from blocking the server.
  local taken = 0
  repeat
    local wanted = count - #claimed
    local ids = redis.call('ZRANGEBYSCORE', due, '-inf', now, 'LIMIT', 0, wanted)
    for _, id in ipairs(ids) do
      take_due(id)
    end
    taken = taken + #ids
  until #ids < wanted or #claimed == count or taken - #claimed >= MAX_DEAD_JOBS
  if #claimed < count then
    for _, entry in ipairs(read_new_jobs(jobs, count - #claimed)) do
      lease(entry, 1)
    end
  end
  return claimed
end)

define('kw_job_ack', 'jobs due', 'id try:1', function(keys, id, attempt)
  if current_attempt(keys[1], id) ~= attempt then
    return 0
  end
  remove_job(keys[1], keys[2], id)
  return 1
end, 'allow-oom')

define('kw_job_extend', 'jobs due', 'id try:1 lease_ms:1', function(keys, id, attempt, lease_ms)
  -- A worker that extends its lease on a timer can do so just after it has reported a failure. The delay must stay.
  local latest, has_failed = current_attempt(keys[1], id)
  if latest ~= attempt or has_failed then
    return 0
  end
  redis.call('ZADD', keys[2], now_ms() + lease_ms, id)
  return 1
end)

-- Returns the delay until the next attempt in milliseconds, -1 if this was the last attempt, or a null if the caller no longer
-- owns the job.
define('kw_job_retry', 'jobs due dead', 'id try:1 tries:1 delay_ms:0 [most_ms:0]', function(keys, id, attempt, max_attempts, delay_ms, max_delay_ms)
  local jobs, due, dead = unpack(keys)
  if current_attempt(jobs, id) ~= attempt then
    return false
  end
  if attempt >= max_attempts then
    move_to_dead(jobs, due, dead, id, attempt)
    return -1
  end
  local wait_ms = math.min(delay_ms * 2 ^ math.min(attempt - 1, 50), max_delay_ms or MAX_DELAY_MS)
  redis.call('ZADD', due, now_ms() + wait_ms, id)
  redis.call('XCLAIM', jobs, GROUP, WAITING, 0, id, 'JUSTID') -- JUSTID keeps the attempt number
  return wait_ms
end)
