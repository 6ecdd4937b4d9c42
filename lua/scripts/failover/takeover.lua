-- Promotes a replica, and corrects its slots if its view of the cluster is stale. Returns the number of slots that had
-- to be added, or the reply of CLUSTER FAILOVER if there were none. Returns the status ELECTION if the node needs an
-- election instead, in which case the caller runs it again until the node is a primary.
--
-- CLUSTER FAILOVER TAKEOVER needs no votes. The replica takes a new highest epoch, and claims every slot that its own node
-- table lists under its primary. The other nodes accept that claim, and a primary that loses a slot deletes its keys. The
-- script therefore corrects the table before any node hears the claim. Its four steps are at the end of this file, and
-- meta/failover/takeover.c has the scenarios that they prevent.
--
-- ARGV[1]  deadline
-- ARGV[2]  the run ID that the node must still have
-- ARGV[3]  "STEP TARGET SLOT SLOT ...": the window of the migration in progress (meta/failover/handover.h). TARGET is
--          the other node of the migration.
-- ARGV[4]  "EPOCH COUNT ,RANGES ,RANGES ,IDS": the highest known epoch, the shard's slots, the slots of other shards,
--          and the nodes whose claims cannot have changed those
-- ARGV[5]  1 if the script may start that election
--#include ../deadline
--#include slot_ranges

-- The leader chose this replica for the data of one process. After a restart, the shard could copy an empty primary.
if not redis.call('INFO', 'server'):find(ARGV[2], 1, true) then
  return redis.error_reply('ERR restarted')
end
local step, target, window = ARGV[3]:match('^(%a+) (%S+) (.*)$')
local known_epoch, expected_count, expected_slots, other_slots, outranked =
  ARGV[4]:match('^(%d+) (%d+) (%S*) (%S*) (%S*)$')
local OWN_SLOTS = 'myself[^\n]*connected([^\n]*)'
local state = redis.call('INFO', 'keyway')
local ordered = state:match('keyway_order_primary:(%x+)')
local is_stray = ordered and ordered ~= state:match('keyway_followed_primary:(%x+)') -- it follows a stale claim

-- Unassigns the slots that the promotion would take from other shards: a window that its target is claiming, and the slots
-- that the map lists elsewhere. If the primary's epoch is later than any in the map, its slots are more recent than the map
-- and stay, unless this node follows that primary against its order.
local function forget_foreign_slots()
  unassign(set_of(step == 'claim' and window or ''))
  local nodes, claimed, foreign = '\n' .. redis.call('CLUSTER', 'NODES'), {}, {}
  local function claim(slot)
    claimed[slot] = true
  end
  local primary = nodes:match('myself,slave%S* (%x+)') or 'none'
  local epoch, slots = nodes:match('\n' .. primary .. ' [^\n]- (%d+) %a*connected([^\n]*)')
  if epoch and (tonumber(epoch) <= tonumber(known_epoch) or is_stray) then
    for_each_slot(slots, claim)
  end
  for_each_slot(nodes:match(OWN_SLOTS) or '', claim)
  for_each_slot_in(claimed, next(claimed) and other_slots or '', function(slot)
    foreign[slot] = true
  end)
  unassign(foreign)
end

-- Returns the expected slots that the promotion would miss, and their number. Another shard keeps those that a
-- migration outside Keyway has just moved there.
local function find_missing_slots()
  local nodes, settled, missing, count = redis.call('CLUSTER', 'NODES'), {}, {}, 0
  local primary = nodes:match('myself,slave%S* (%x+)')
  for line in nodes:gmatch('[^\n]+') do
    local id, epoch, slots = line:match('^(%x+) .- (%d+) %a*connected(.*)')
    if id and (id == primary or tonumber(epoch) > tonumber(known_epoch) and not outranked:find(id, 1, true)) then
      for_each_slot(slots, function(slot)
        settled[slot] = true
      end)
    end
  end
  for_each_slot(primary and expected_slots or '', function(slot)
    if not settled[slot] then
      missing[slot], count = true, count + 1
    end
  end)
  return missing, count
end

-- Marks the window as migrating again, unless a transaction has a lock in it. In that case, the target has never imported
-- the window (see cluster/migration/plan.c), and the lock holder may need any of its slots.
local function reopen_window()
  local locked = false
  for slot in string.gmatch(window, '%d+') do
    local failure = redis.pcall('CLUSTER', 'SETSLOT', slot, 'MIGRATING', target).err
    locked = locked or failure and failure:find('LOCKED')
  end
  for slot in string.gmatch(locked and window or '', '%d+') do
    redis.pcall('CLUSTER', 'SETSLOT', slot, 'STABLE')
  end
end

-- Marks the slots whose keys have begun to arrive as importing again. Redis 8.8 would hide them from SCAN and KEYS, and
-- from the count. Hidden copies count too, even if ACCEPT has not run (see docs/reference/known-issues.md). One of them may
-- be all that is left of a large key, and only the mark protects it from a flush of another database.
local function accept_window()
  for slot in string.gmatch(window, '%d+') do
    local is_marked = redis.pcall('CLUSTER', 'SETSLOT', slot, 'IMPORTING', target).ok
    if is_marked and redis.pcall('CLUSTER', 'COUNTKEYSINSLOT', slot) == 0 then
      redis.pcall('CLUSTER', 'SETSLOT', slot, 'STABLE')
    end
  end
end

-- Returns true if TAKEOVER would leave this node with its primary's epoch, so that the primary could win its slots
-- back. A replica at another node's former address pings itself and adopts that epoch, and Redis never raises an epoch
-- that is already the highest. Only BUMPEPOCH reveals this. In any other case, it takes the same epoch that TAKEOVER
-- would.
--
-- Only an election can raise the epoch then. It may promote the node outside this script, so it is not an option if the
-- slots need correcting.
local function needs_election()
  local nodes, count = '\n' .. redis.call('CLUSTER', 'NODES'), 0
  local primary = nodes:match('myself,slave%S* (%x+)') or '-'
  local epoch, slots = nodes:match('\n' .. primary .. ' [^\n]- (%d+) %a*connected([^\n]*)')
  local may_elect = epoch and (step == 'none' or step == 'accept')
  if not may_elect or redis.pcall('CLUSTER', 'BUMPEPOCH').ok ~= 'STILL ' .. epoch then
    return false
  end
  for_each_slot(slots, function()
    count = count + 1
  end)
  return count > 0 and count >= tonumber(expected_count)
end

-- A slow script yields, and the node then uses the cluster bus. It could relearn slots that this script has dropped, or
-- claim those that Valkey's promotion has taken. Their owner would then delete its keys.
local function allow_yield(is_allowed)
  if state:find('keyway_lease:') then -- only a forced failover promotes a node without the module
    redis.call('KW.HANDOVER', is_allowed and 'YIELD' or 'NOYIELD')
  end
end

allow_yield(false)

-- 1. Drop the slots that this node must not claim.
forget_foreign_slots()

-- 2. Promote the node.
if needs_election() then
  if ARGV[5] == '1' then
    redis.call('CLUSTER', 'FAILOVER', 'FORCE') -- even without votes, this raises the highest epoch for the next TAKEOVER
  end
  allow_yield(true)
  return redis.status_reply('ELECTION')
end
local missing, added = find_missing_slots()
unassign(missing) -- Valkey would delete their keys if its table gave them to another node
-- A promotion deletes the keys of an unfinished import. The server would then replicate the command as a write.
redis.set_repl(redis.REPL_NONE)
local reply = redis.call('CLUSTER', 'FAILOVER', 'TAKEOVER')
redis.set_repl(redis.REPL_ALL)

-- 3. Correct the slots that it has ended up with.
forget_foreign_slots() -- Valkey has taken those in which it has keys
take(missing)

-- 4. Restore the state of the migrating slots, which a Redis replica does not inherit.
if step == 'open' then
  reopen_window()
elseif step == 'accept' then
  accept_window()
end
allow_yield(true)
return added > 0 and added or reply
