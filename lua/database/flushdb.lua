-- FLUSHDB. Inside MULTI, ARGV is the command, and the entire database is deleted. Without arguments, the script deletes
-- one batch, and returns '1' if keys may remain.
local limit = ARGV[1] and ALL or 10000
local names = stored_names(limit)
if #names == 0 and slot_size > limit then
  names = stored_names(ALL)
end
local count = math.min(#names, limit)
for first = 1, count, 1000 do
  redis.call('UNLINK', unpack(names, first, math.min(first + 999, count)))
end
if ARGV[1] then
  return redis.status_reply('OK')
end
return count > 0 and slot_size > limit and '1' or '0'
