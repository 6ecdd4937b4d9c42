-- In RESP3 a nil ends a list in Lua, and is missing in a map. So commands whose replies may have one inside run in RESP2, and
-- their replies get the shape of RESP3 afterwards. What returns them says redis.setresp(2) first: then false is a nil.
local function same(r) return r end
local function each(f) return function(r) for i=1,#r do r[i]=r[i] and f(r[i]) end return r end end
local function fold(r) local m={} for i=1,#r,2 do m[r[i]]=r[i+1] end return {map=m} end
local function double(s) return {double=tonumber(s)} end
local function group(r) -- FULL has them inside of the stream
  local g=fold(r) if type(g.map.consumers)=='table' then each(fold)(g.map.consumers) end return g end
local shapes={bitfield=same,bitfield_ro=same,geohash=same,hgetdel=same,hgetex=same,hmget=same,mget=same,sort=same,sort_ro=same,
  xclaim=same,xpending=same,zmscore=each(double),geopos=each(each(double)),
  xreadgroup=function(r) local m={} for i=1,#r do m[r[i][1]]=r[i][2] end return {map=m} end,
  xinfo=function(r)
    if type(r[1])~='string' then return each(group)(r) end
    local s=fold(r) if type(s.map.groups)=='table' then each(group)(s.map.groups) end return s end}
-- Like redis.pcall(unpack(a,1,n)), for a client that speaks RESP3.
local function in_resp3(a,n)
  local shape=shapes[string.lower(a[1])]
  redis.setresp(shape and 2 or 3)
  local r=redis.pcall(unpack(a,1,n))
  redis.setresp(2)
  if shape and type(r)=='table' and not r.err and not r.ok then return shape(r) end
  return r
end
