-- On the target: applies the source's backup of an interrupted batch, whose keys no client has used here yet.
-- ARGV: deadline, then the name and the backup value of each key.
--#include ../events

return with_marker('mute', function()
  --#include prologue

  for i = 2, #ARGV, 2 do
    local key, value = ARGV[i], ARGV[i + 1]
    if value == '?' then
      redis.call('UNLINK', key)
    elseif redis.call('EXISTS', key) == 0 then
      local expires_at = value:match('^%-?%d+')
      redis.call('RESTORE', key, expires_at == '-1' and 0 or expires_at, value:sub(#expires_at + 2), 'ABSTTL')
    end
  end
  return 'OK'
end)
