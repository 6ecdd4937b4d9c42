-- Guards: work that runs once, and values that only their owner can change.

-- Idempotency keys. The value is "w" followed by the owner while the work runs, and then "d" followed by the result.

define('kw_once_begin', 'key', 'owner lease_ms:1', function(keys, owner, lease_ms)
  local state = redis.call('GET', keys[1])
  if not state or state == 'w' .. owner then
    redis.call('SET', keys[1], 'w' .. owner, 'PX', lease_ms)
    return { 'run', lease_ms }
  end
  if state:sub(1, 1) == 'd' then
    return { 'done', state:sub(2) }
  end
  return { 'busy', math.max(1, redis.call('PTTL', keys[1])) }
end)

-- The result is stored even if the lease has expired, as long as no other owner has started.
define('kw_once_end', 'key', 'owner result keep_ms:1', function(keys, owner, result, keep_ms)
  local state = redis.call('GET', keys[1])
  if state and state ~= 'w' .. owner and state ~= 'd' .. result then
    return 0
  end
  redis.call('SET', keys[1], 'd' .. result, 'PX', keep_ms)
  return 1
end)

define('kw_once_cancel', 'key', 'owner', function(keys, owner)
  return redis.call('GET', keys[1]) == 'w' .. owner and redis.call('DEL', keys[1]) or 0
end, 'allow-oom')

-- Compare-and-delete and compare-and-extend.

define('kw_delete_if', 'key', 'value', function(keys, value)
  return redis.call('GET', keys[1]) == value and redis.call('DEL', keys[1]) or 0
end, 'allow-oom')

define('kw_extend_if', 'key', 'value ttl_ms:1', function(keys, value, ttl_ms)
  return redis.call('GET', keys[1]) == value and redis.call('PEXPIRE', keys[1], ttl_ms) or 0
end)

-- Fenced writes. The command runs with `key` as its first argument, unless `fence` has seen a higher token.

define('kw_fenced', 'key fence', 'token:1 command ...', function(keys, token, command, ...)
  if command:lower():find('^kw%.') then -- a command or a tag of Keyway's module
    return error_reply('Unknown Redis command called from script')
  end
  local highest = tonumber(redis.call('GET', keys[2]) or 0)
  if token < highest then
    return redis.error_reply(('STALETOKEN Token %.0f is older than token %.0f. The command did not run.'):format(token, highest))
  end
  local reply = redis.call(command, keys[1], ...)
  if token > highest then
    redis.call('SET', keys[2], ('%.0f'):format(token))
  end
  return reply
end)
