-- Returns the estimated size in bytes of each slot, or its number of keys if the sample size is 0.
-- ARGV: how many keys to sample per slot, then the slots.
local sample_size, costs = tonumber(ARGV[1]), {}
for i = 2, #ARGV do
  local count, bytes, sample = redis.call('CLUSTER', 'COUNTKEYSINSLOT', ARGV[i]), 0, {}
  if count > 0 and sample_size > 0 then
    sample = redis.call('CLUSTER', 'GETKEYSINSLOT', ARGV[i], sample_size)
  end
  for _, key in ipairs(sample) do
    bytes = bytes + (redis.call('MEMORY', 'USAGE', key) or 0)
  end
  costs[#costs + 1] = #sample > 0 and math.floor(bytes / #sample * count) or count
end
return costs
