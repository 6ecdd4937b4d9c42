-- At the owner of foreign keys, on a link that watches them: their values, for work that only reads.
-- ARGV: other, bytes, {key, slot, tag}...   -> OK {value, expiry}... | BUSY key lock | HEAVY key bytes | MOVED
local out={'OK'}
for i=3,#ARGV,3 do local k,locks=ARGV[i],own(ARGV[i+2],'l')
  local has=enter('EXISTS',locks) if type(has)=='table' then return {'MOVED'} end
  local l=has==1 and call('HGET',locks,k) if l then return {'BUSY',k,l} end
  local heavy=weigh(k,ARGV[2]) if heavy then return heavy end
  local d=try('DUMP',k) if type(d)~='string' then d=false end -- in a shut slot that is an error
  out[#out+1]=d or '' out[#out+1]=d and call('PEXPIRETIME',k) or -2
end
return out
