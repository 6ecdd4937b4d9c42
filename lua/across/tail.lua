end
-- An error inside must not leave a slot open.
local ok,r=pcall(step)
redis.setresp(2) loud()
for slot,locks in pairs(seen) do if call('EXISTS',locks)==1 then shut(slot) end end
if ok then return r end
return type(r)=='table' and r or {err='ERR '..tostring(r)}
