-- The token record of one lock in one slot: a cache of the lock's holders according to the metadata service.
--
-- It is the string "checksum:nonce:floor:highest: token token ... ". Only the listed tokens are accepted. A token is
-- known to be stale if it is below `floor`, or if it is at most `highest` and not listed.

local node_id = redis.pcall('CLUSTER', 'MYID')
if type(node_id) ~= 'string' then
  return { err = 'ERR FENCED cannot identify the node. Allow the restricted user to run CLUSTER MYID.' }
end

-- Covers the node, because a failover may have lost updates. Covers the key and its expiry time, so that a value that
-- was copied from another lock or from an earlier version does not match. The checksum is not a secret.
local function checksum(key, expires_at, body)
  return redis.sha1hex(table.concat({ node_id, expires_at, #key, key, body }, ':'))
end

-- Returns the part of the record after the checksum, its expiry time and the checksum. Returns nil if it is missing or invalid.
local function read_record(key)
  local value = redis.pcall('GET', key)
  if type(value) == 'string' then
    local body, expires_at = string.sub(value, 42), redis.call('PEXPIRETIME', key)
    local sum = string.sub(value, 1, 40)
    if sum == checksum(key, expires_at, body) then
      return body, expires_at, sum
    end
  end
end

local function contains_token(text, token)
  return text and string.find(text, ' ' .. token .. ' ', 1, true)
end
