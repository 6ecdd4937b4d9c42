-- On the target: applies the source's backup after an interrupted migration.
-- ARGV: deadline, the backup's name, then the state, the name and the backup value of each key.
--
-- The source still has a "failed" key, so an unchanged copy on the target is deleted. The source no longer has a "lost"
-- key, so it is restored if the target lacks it.
--#include ../events

return with_marker('mute', function()
  --#include prologue

  -- Returns this node's dump of the same value. Nodes differ in compression and in the order of members.
  local function normalize(dump)
    local temporary = ARGV[2]
    redis.call('DEL', temporary)
    redis.call('RESTORE', temporary, 0, dump)
    local own_dump = redis.call('DUMP', temporary)
    redis.call('DEL', temporary)
    return own_dump
  end

  for i = 3, #ARGV, 3 do
    local state, key = ARGV[i], ARGV[i + 1]
    local expires_at, dump = string.match(ARGV[i + 2], '^(%-?%d+) (.*)$')
    if state == 'failed' then
      if redis.call('DUMP', key) == normalize(dump) then
        redis.call('DEL', key)
      end
    elseif redis.call('EXISTS', key) == 0 then
      redis.call('RESTORE', key, expires_at == '-1' and 0 or expires_at, dump, 'ABSTTL')
    end
  end
  return 'OK'
end)
