-- At the owner of the home slot: has the transaction committed? If not, it never will. ARGV: other, id, slot, tag, deadline
-- -> COMMIT number {key, what, expiry, value}... reply | ABORT | MOVED
local tag=ARGV[4] if not look(ARGV[3],tag) then return {'MOVED'} end
local c=call('HGET',own(tag,'c'),ARGV[2])
if c then
  call('HSET',own(tag,'c'),ARGV[2],c) -- a write that WAIT can wait for
  local out=cmsgpack.unpack(c) table.insert(out,1,'COMMIT') return out end
local left=math.max(0,ARGV[5]-call('TIME')[1]*1000)
call('SET',own(tag,'a'..ARGV[2]),1,'PX',string.format('%.0f',left+600000)) return {'ABORT'}
