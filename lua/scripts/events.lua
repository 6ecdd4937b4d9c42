-- Markers that tell the proxies which keyspace notifications come from Keyway itself. See lua/scripts/event_markers.h.

local EVENTS_CHANNEL = '__keyway__:events'

-- Returns true if a proxy collects notifications from this node, and has received the marker. Otherwise, nothing is
-- published, so the cluster bus carries no markers unless a client has subscribed.
local function publish_marker(marker)
  local subscribers = redis.pcall('PUBSUB', 'NUMSUB', EVENTS_CHANNEL)[2]
  if not subscribers or subscribers == 0 then
    return false
  end
  local node_id = redis.pcall('CLUSTER', 'MYID')
  node_id = type(node_id) == 'string' and node_id or '-'
  return type(redis.pcall('PUBLISH', EVENTS_CHANNEL, node_id .. ' ' .. marker)) == 'number'
end

-- Returns action(is_marked), which runs between the marker and "end". If it fails, returns or raises the error.
local function with_marker(marker, action)
  if not publish_marker(marker) then
    return action(false)
  end
  local succeeded, reply = pcall(action, true)
  publish_marker('end')
  if succeeded or type(reply) == 'table' then
    return reply
  end
  return { err = reply }
end
