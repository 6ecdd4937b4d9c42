--keyway
-- MOVE, or COPY to another database. KEYS are the stored names of the source and the destination. ARGV is the command.
if string.lower(ARGV[1]) == 'move' then
  if redis.call('EXISTS', KEYS[1]) == 0 then
    return 0
  end
  return redis.pcall('RENAMENX', KEYS[1], KEYS[2])
end
for i = 4, #ARGV do
  if string.lower(ARGV[i]) == 'replace' then
    return redis.pcall('COPY', KEYS[1], KEYS[2], 'REPLACE')
  end
end
return redis.pcall('COPY', KEYS[1], KEYS[2])
