-- Stops a script that arrives late. ARGV[1] is the deadline on the node's clock, in microseconds. See meta/leader/authority.h.
local now = redis.call('TIME')
if now[1] * 1000000 + now[2] > tonumber(ARGV[1]) then
  return redis.error_reply('ERR too late')
end
