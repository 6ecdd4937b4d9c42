-- Runs the integer increment in ARGV if the fencing token is valid, and does not round the new value.
--#include check
--#include exact

local reply = redis.pcall(unpack(ARGV))
if is_rounded(reply) then
  local is_hash = string.upper(ARGV[1]) == 'HINCRBY'
  return { ok = 'KW.EXACT ' .. (is_hash and redis.call('HGET', ARGV[2], ARGV[3]) or redis.call('GET', ARGV[2])) }
elseif type(reply) == 'table' and is_rounded(reply[1]) then -- INCREX also returns the amount that it has added
  return exact_list({ redis.call('GET', ARGV[2]), string.format('%.0f', reply[2]) })
end
return reply
