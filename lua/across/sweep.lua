-- At any primary: what is locked or committed there and not finished, in the slots from..to. After a takeover it also hides
-- and shuts again what the replica did not know to be shut.   ARGV: other, tags of these slots, from, to
-- -> OK, or EVICTS if its maxmemory-policy may delete locks, {slot, ids of commit records, {key, lock}..., the node that it is shut towards, if there is no lock}...
local out,tags,from,to,mine={'OK'},ARGV[2],tonumber(ARGV[3]),tonumber(ARGV[4]),nil
local memory=call('INFO','memory')
if memory:find('maxmemory_policy:allkeys',1,true) and not memory:find('\nmaxmemory:0\r') then out[1]='EVICTS' end
local function me() mine=mine or call('CLUSTER','NODES'):match('[^\n]*myself[^\n]*') return mine end
local function sweep(slot)
  local i=(slot-from)*3 local tag,s=tags:sub(i+1,i+3),tostring(slot)
  local locks=own(tag,'l')
  local has=try('EXISTS',locks,own(tag,'c'))
  if type(has)=='table' then
    has=look(s,tag) and 1 or 0
    if has==0 then
      local node=me():match('%['..s..'%->%-(%x+)%]')
      if node then out[#out+1]={slot,{},{},node} end
    end
  end
  if has==0 then return end
  local l=call('HGETALL',locks)
  if #l>0 then look(s,tag)
    for j=1,#l,2 do if l[j+1]:sub(-1)=='1' and call('EXISTS',l[j])==1 and call('EXISTS',old(l[j],tag))==0 then hide(l[j],tag) end end
  end
  out[#out+1]={slot,call('HKEYS',own(tag,'c')),l}
end
if to-from<1000 then for slot=from,to do sweep(slot) end return out end
for word in me():match('.* connected(.*)'):gmatch('%S+') do -- of many slots only its own: each other one costs an error
  local a,b=word:match('^(%d+)%-?(%d*)$')
  if a then for slot=math.max(a,from),math.min(b~='' and b or a,to) do sweep(slot) end end
end
return out
