-- At the owner of foreign keys: locks all of them, or none. ARGV: other, id, home slot, deadline, bytes, {key, slot, tag}...
-- -> OK {value, expiry}... | BUSY key lock | HEAVY key bytes | MOVED
local id=ARGV[2]
for i=6,#ARGV,3 do
  if not look(ARGV[i+1],ARGV[i+2]) then return {'MOVED'} end
  local barred=call('GET',own(ARGV[i+2],'m')) if barred and barred==call('CLUSTER','MYID') then return {'MOVED'} end
  local l=locked[ARGV[i+1]] and call('HGET',own(ARGV[i+2],'l'),ARGV[i])
  if l then return {'BUSY',ARGV[i],l} end
  local heavy=weigh(ARGV[i],ARGV[5]) if heavy then return heavy end
end
local out={'OK'}
for i=6,#ARGV,3 do local k,tag=ARGV[i],ARGV[i+2]
  local d=call('DUMP',k)
  call('HSET',own(tag,'l'),k,id..' '..ARGV[3]..' '..ARGV[4]..(d and ' 1' or ' 0'))
  out[#out+1]=d or '' out[#out+1]=d and call('PEXPIRETIME',k) or -2
  if d then hide(k,tag) end
end
return out
