-- On the source: returns each slot followed by its number of keys. ARGV: an unused deadline, then the slots.
local reply = {}
for i = 2, #ARGV do
  reply[#reply + 1] = tonumber(ARGV[i])
  reply[#reply + 1] = redis.call('CLUSTER', 'COUNTKEYSINSLOT', ARGV[i])
end
return reply
