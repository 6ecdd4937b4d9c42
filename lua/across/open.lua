-- At the owner of a slot that is shut without a lock, so that nobody else will open it: FLUSHALL or an eviction took the lock.
-- ARGV: other, slot, tag   -> OK
if try('EXISTS',own(ARGV[3],'l'))~=1 and try('EXISTS',own(ARGV[3],'m'))~=1 then call('CLUSTER','SETSLOT',ARGV[2],'STABLE') end
return {'OK'}
