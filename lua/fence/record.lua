-- The fence record of one lock in one slot: a cache of what the metadata service said about the lock's holders.
--
-- It is the string "node:nonce:floor:highest: token token ... ". Only the listed tokens are accepted. A token is known
-- to be stale if it is below `floor`, or if it is at most `highest` and not listed.
--
-- The files in this directory are joined into one line (see fence.c), so comments must be on lines of their own.

local node_id = redis.pcall('CLUSTER', 'MYID')
if type(node_id) ~= 'string' then
  if not string.find(node_id.err, 'cluster support disabled', 1, true) then
    return { err = 'ERR FENCED cannot identify the node. Allow the restricted user to run CLUSTER MYID.' }
  end
  node_id = ''
end

-- Returns the record, or nil. A record that another node wrote is ignored, because a failover may have lost updates.
local function read_record(key)
  local record = redis.pcall('GET', key)
  if type(record) == 'string' and string.sub(record, 1, #node_id + 1) == node_id .. ':' then
    return record
  end
end

local function lists(text, token)
  return text and string.find(text, ' ' .. token .. ' ', 1, true)
end
