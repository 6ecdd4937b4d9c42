-- At the owner of foreign keys. Repeated or late ones do nothing. ARGV: other, id, {key, slot, tag, what, expiry, value}...
-- what: = as before, + the new value, - deleted.   -> OK | MOVED
local id=ARGV[2]..' '
for i=3,#ARGV,6 do if not look(ARGV[i+1],ARGV[i+2]) then return {'MOVED'} end end
for i=3,#ARGV,6 do local k,tag,what,expiry,value=ARGV[i],ARGV[i+2],ARGV[i+3],ARGV[i+4],ARGV[i+5]
  local locks=own(tag,'l') local l=call('HGET',locks,k)
  if l and l:sub(1,#id)==id then
    if what=='=' then if l:sub(-1)=='1' then back(k,tag) end
    elseif what=='-' then gone(k,tag)
    else
      local f=try('OBJECT','FREQ',old(k,tag))
      local a={'RESTORE',k,expiry=='-1' and 0 or expiry,value,'REPLACE','ABSTTL'}
      if type(f)=='number' then a[7]='FREQ' a[8]=f end
      call(unpack(a)) call('UNLINK',old(k,tag))
      if call('EXISTS',k)==0 then drop(k) end -- it has expired on the way
    end
    call('HDEL',locks,k) -- last: if anything above fails, the key stays locked
  end
end
return {'OK'}
