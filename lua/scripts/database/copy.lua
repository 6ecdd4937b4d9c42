--keyway
-- MOVE, or COPY to another database. KEYS are the stored names of the source and the destination. ARGV is the command.
if string.lower(ARGV[1]) == 'move' then
  if redis.call('EXISTS', KEYS[1]) == 0 then
    return 0
  end
  -- A hash whose fields have all expired still exists, but the server can delete it before it is copied to another slot.
  local moved = redis.pcall('RENAMENX', KEYS[1], KEYS[2])
  return type(moved) == 'table' and moved.err == 'ERR no such key' and 0 or moved
end
for i = 4, #ARGV do
  if string.lower(ARGV[i]) == 'replace' then
    return redis.pcall('COPY', KEYS[1], KEYS[2], 'REPLACE')
  end
end
return redis.pcall('COPY', KEYS[1], KEYS[2])
