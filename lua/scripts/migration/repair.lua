-- On the target: applies the fields of the source's backup key. The batch is locked, so no client has used its keys here.
-- ARGV: deadline, the attempt's ticket or 0, then the name and the value of each field. prologue.lua describes the values.
--#include ../events

return with_marker('mute', function()
  --#include prologue

  if ARGV[2] ~= '0' and redis.call('KW.IMPORT', 'CHECK', ARGV[2]) == 0 then
    return redis.error_reply('ERR the ticket of this migration is no longer valid')
  end

  -- A time in the past would delete the key without an "expired" event, so such a key expires just after this script.
  local function set_expiry(key, expires_at)
    if expires_at ~= '-1' then
      redis.call('PEXPIREAT', key, string.format('%.0f', math.max(expires_at, now[1] * 1000 + now[2] / 1000 + 2)))
    end
  end

  -- In an importing slot, RENAME requires both keys.
  local function install(copy, key, expires_at)
    if redis.call('EXISTS', copy) == 1 then
      redis.call('UNLINK', key)
      redis.call('SET', key, '')
      redis.call('RENAME', copy, key)
      set_expiry(key, expires_at)
    elseif redis.call('EXISTS', key) == 0 then
      native.log(native.LOG_WARNING, '<keyway> A large key was evicted, flushed or expired at the end of its migration.')
    end
  end

  local function unlink_all(list)
    local position = list:find('\n', 1, true) + 1
    while position <= #list do
      local length, first = list:match('^%$(%d+)\r\n()', position)
      redis.call('UNLINK', list:sub(first, first + length - 1))
      position = first + length + 2
    end
  end

  for i = 3, #ARGV, 2 do
    local key, value = ARGV[i], ARGV[i + 1]
    local expires_at, copy = value:match('^%-?%d+'), value:match('^%S+ (keyway:{.*)')
    if value == '?' then
      redis.call('UNLINK', key)
    elseif value:sub(1, 1) == '*' then
      unlink_all(value)
    elseif copy then
      install(copy, key, expires_at)
    elseif redis.call('EXISTS', key) == 1 then
      -- MIGRATE has shifted the expiry time. The correction was lost if the leader missed the reply, or was replaced.
      set_expiry(key, expires_at)
    elseif value ~= expires_at then
      redis.call('RESTORE', key, expires_at == '-1' and 0 or expires_at, value:sub(#expires_at + 2), 'ABSTTL')
    end
  end
  return 'OK'
end)
