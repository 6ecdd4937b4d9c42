-- A whole script, for the link that has watched the keys so far: what WORK compares from here on.   -> {key, digest}...
local out={}
for _,k in ipairs(KEYS) do local value=redis.call('DUMP',k)
  out[#out+1]=k
  out[#out+1]=value and redis.sha1hex(value)..string.format(' %.0f',redis.call('PEXPIRETIME',k)) or '-'
end
return out
