-- Makes this node forget the banned nodes (meta/failover/membership.c).
-- ARGV: deadline, their IDs, 1 if it may forget them now, the IDs of the nodes that it should know again, and a serial.
--
-- Returns the serial, how many banned nodes it has forgotten, how many it still knows, and how many of those are the other
-- end of one of its migrating slots. The IDs that it should know but does not know come last.
--#include ../deadline

local nodes = redis.call('CLUSTER', 'NODES')
local own_line = nodes:match('[^\n]*myself[^\n]*')
local known = {}
for id in nodes:gmatch('(%x+) [^\n]*') do
  known[id] = true
end

local forgotten, kept, marked = 0, 0, 0
for id in ARGV[2]:gmatch('%x+') do
  if known[id] then
    -- Forgetting a node erases the marks that name it. A source would then report the keys that have moved as missing.
    local is_marked = own_line:find(id .. ']', 1, true)
    local is_followed = own_line:match('slave%S* (%x+)') == id
    if is_marked or is_followed or ARGV[3] ~= '1' then
      kept, marked = kept + 1, marked + (is_marked and 1 or 0)
    else
      redis.call('CLUSTER', 'FORGET', id)
      forgotten = forgotten + 1
    end
  end
end

local reply = { tonumber(ARGV[5]), forgotten, kept, marked }
for id in ARGV[4]:gmatch('%x+') do
  reply[#reply + 1] = not known[id] and id or nil
end
return reply
