-- What every step begins with. A slot with a lock is shut: MIGRATING to a node that does not import it, so that everybody else
-- is sent away. look() opens a slot for the time of the step; tail.lua shuts it again while it has locks. Nobody sees the time
-- between. Names: texts.h. ARGV[1] is the id of another primary.
local call,try=redis.call,redis.pcall
local seen,locked={},{}
local function own(tag,what) return 'keyway:{'..tag..'}'..what end
local function quiet() redis.set_repl(redis.REPL_NONE) end
local function loud() redis.set_repl(redis.REPL_ALL) end
-- The first command in a slot that may be shut. Redis 7.4 and 8.0 would look for its key in the slot of the command before.
local function enter(...) if redis.REDIS_VERSION_NUM>=0x70400 then call('PING') end return try(...) end
local function shut(slot)
  if not try('CLUSTER','SETSLOT',slot,'MIGRATING',ARGV[1]).err then return end
  for id,role in call('CLUSTER','NODES'):gmatch('(%x+) %S+ (%S+) %S+ %d+ %d+ %d+ connected') do
    if role:find('master') and not role:find('myself') and not try('CLUSTER','SETSLOT',slot,'MIGRATING',id).err then return end
  end
end
-- False: this node does not serve the slot, or is giving it away. The HDEL of nothing makes this a script that has written:
-- from here on neither SCRIPT KILL nor maxmemory stops it half-way.
local function look(slot,tag)
  if seen[slot] then return true end
  local locks=own(tag,'l') local has=enter('EXISTS',locks)
  if type(has)=='table' then return false end
  if has==1 then call('HDEL',locks,'') call('CLUSTER','SETSLOT',slot,'STABLE') locked[slot]=true end
  seen[slot]=locks return true
end
-- A value of more than `most` bytes does not travel: the work is to come to it. Answers what the step says then.
local function weigh(k,most)
  local size=try('MEMORY','USAGE',k,'SAMPLES','5')
  return type(size)=='number' and size>tonumber(most) and {'HEAVY',k,size}
end
-- The old value of a locked key. Replicas are not told: readers there go on with it.
local function old(k,tag) return own(tag,'h'..k) end
local function hide(k,tag) redis.set_repl(redis.REPL_AOF) call('RENAME',k,old(k,tag)) loud() end
local function drop(k) quiet() call('SET',k,'') loud() call('UNLINK',k) end
-- The old value returns. A replica has it in place (COPY does nothing then), or was filled meanwhile and has the hidden name.
local function back(k,tag)
  local hidden,t=old(k,tag),own(tag,'b'..k)
  if call('EXISTS',hidden)==0 then return drop(k) end
  redis.set_repl(redis.REPL_AOF) call('RENAME',hidden,t) quiet() call('SET',hidden,'')
  redis.set_repl(redis.REPL_REPLICA) call('COPY',hidden,k) call('UNLINK',hidden)
  redis.set_repl(redis.REPL_AOF) call('RENAME',t,k) loud()
end
local function gone(k,tag) call('UNLINK',old(k,tag)) drop(k) end
local function step()
