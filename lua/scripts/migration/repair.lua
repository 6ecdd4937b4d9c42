-- On the target: applies the source's backup after an interrupted migration.
-- ARGV: deadline, the backup's name, then the name and the backup value of each key.
--
-- The source still has the keys of a failed batch, so they are deleted. If their slot was not fenced, a client may have
-- created one here, so only an unchanged copy is. The source no longer has the other keys, so they are restored if the
-- target lacks them.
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

  for i = 3, #ARGV, 2 do
    local key, value = ARGV[i], ARGV[i + 1]
    if value:sub(1, 1) == '?' then
      if value == '?' or redis.call('DUMP', key) == normalize(value:sub(2)) then
        redis.call('UNLINK', key)
      end
    elseif redis.call('EXISTS', key) == 0 then
      local expires_at = value:match('^%-?%d+')
      redis.call('RESTORE', key, expires_at == '-1' and 0 or expires_at, value:sub(#expires_at + 2), 'ABSTTL')
    end
  end
  return 'OK'
end)
