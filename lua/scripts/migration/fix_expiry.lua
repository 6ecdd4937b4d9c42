-- On the target: restores the exact expiry times, which MIGRATE shifts because it sends relative ones.
-- ARGV: deadline, the largest difference to correct in milliseconds, then each key and its expiry time.
--#include ../events

return with_marker('mute', function(is_muted)
  --#include prologue

  for i = 3, #ARGV, 2 do
    local key, expires_at = ARGV[i], ARGV[i + 1]
    local difference = math.abs(redis.call('PEXPIRETIME', key) - expires_at)
    -- An expiry time in the past would delete the key without an "expired" event.
    local expires_soon = is_muted and tonumber(expires_at) < now[1] * 1000 + now[2] / 1000 + 100
    if not expires_soon and difference > 0 and difference <= tonumber(ARGV[2]) then
      redis.call('PEXPIREAT', key, expires_at)
    end
  end
end)
