-- Keyway's own keys are not for clients. This must agree with cluster/keyspace/namespace.h.
local function is_internal(key)
  return string.sub(key, 1, 8) == 'keyway:{' or string.sub(key, 1, 14) == 'keyway:fence:{'
end
