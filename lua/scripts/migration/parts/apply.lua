-- On the target: applies the part that has arrived, if it is the next one. ARGV: deadline, the slot's hash tag.
--
-- Returns the acknowledgment: the ID of the last part that was applied, and the names of the copies that it could not
-- be applied to, with spaces between them. It is replicated with the copies, so it describes them after a failover too.
--#include ../prologue
--#include delete_copies

local tag = ARGV[2]
local carrier, copies = hidden_key(tag, 'part'), hidden_key(tag, 'copies')

-- A step is a command, or one of these functions. They raise an error if the copy differs from the original.
local steps = {}

function steps.expect(copy, command, length)
  assert(redis.call(command, copy) == length, 'its length differs')
end

function steps.expect_pending(copy, group, count)
  assert(redis.call('XPENDING', copy, group)[1] == count, 'its pending entries differ')
end

-- Removes the members of a sorted set that come before this one, or after it.
function steps.trim_to(copy, member, score, is_last)
  redis.call('ZADD', copy, score, member)
  local rank = redis.call('ZRANK', copy, member)
  if is_last then
    redis.call('ZREMRANGEBYRANK', copy, string.format('%.0f', rank + 1), '-1')
  elseif rank > 0 then
    redis.call('ZREMRANGEBYRANK', copy, '0', string.format('%.0f', rank - 1))
  end
end

function steps.set_consumers(copy, group, consumers)
  for _, info in ipairs(redis.call('XINFO', 'CONSUMERS', copy, group)) do
    if consumers[info[2]] then
      consumers[info[2]] = nil
    else
      redis.call('XGROUP', 'DELCONSUMER', copy, group, info[2])
    end
  end
  for name in pairs(consumers) do
    redis.call('XGROUP', 'CREATECONSUMER', copy, group, name)
  end
end

-- Replaces a range of pending entries. A row has an ID, a consumer, a time and a count. XCLAIM would drop a deleted entry.
function steps.set_pending(copy, group, first, last, rows)
  local owners = {}
  for _, row in ipairs(redis.call('XPENDING', copy, group, first, last, '9999999999')) do
    owners[row[1]] = row[2]
  end
  for _, row in ipairs(rows) do
    local id = row[1]
    if owners[id] and #redis.call('XRANGE', copy, id, id) == 0 then
      assert(owners[id] == row[2], 'a deleted entry has another consumer')
    else
      assert(redis.call('XCLAIM', copy, group, row[2], '0', id, 'TIME', row[3], 'RETRYCOUNT', row[4], 'FORCE', 'JUSTID')[1])
    end
    if owners[id] then
      owners[id] = nil
    end
  end
  for id in pairs(owners) do
    redis.call('XACK', copy, group, id)
  end
end

local function update(copy, list)
  assert(redis.call('HEXISTS', copies, copy) <= redis.call('EXISTS', copy), 'it was evicted')
  for _, step in ipairs(list) do
    if steps[step[1]] then
      steps[step[1]](unpack(step, 2))
    else
      redis.call(unpack(step))
    end
  end
  if redis.call('EXISTS', copy) == 1 then
    redis.call('HSET', copies, copy, '')
  else
    redis.call('HDEL', copies, copy)
  end
end

local part, ack = redis.call('HGET', carrier, 'part'), redis.call('HGET', copies, 'ack') or ''
if not part then
  return ack
end
redis.call('UNLINK', carrier)
local id, previous_id, updates = cmsgpack.unpack(part)
if previous_id == '' then
  delete_copies(tag)
elseif previous_id ~= ack:match('^%S*') then
  return ack
end

ack = id
for copy, list in pairs(updates) do
  local succeeded, failure = pcall(update, copy, list)
  if not succeeded then
    native.log(native.LOG_NOTICE, '<keyway> Discarding the copy of a large key: ' .. tostring(failure.err or failure))
    redis.call('UNLINK', copy)
    redis.call('HDEL', copies, copy)
    ack = ack .. ' ' .. copy
  end
end
redis.call('HSET', copies, 'ack', ack)
return ack
