-- Commands that are spelled out by simpler ones. Those with several keys would need copies of whole values in one slot, and those
-- that block may not be called by a script, although they never wait inside MULTI. `c` is the name, in lower case; run(words, their
-- number) runs another command. The answer is nil where the command is to run as it is: then its node also says what is wrong.
local SPELLED=' del unlink exists touch mset lmove rpoplpush blmove brpoplpush blpop brpop bzpopmin bzpopmax blmpop bzmpop xread xreadgroup '
local function spelled(c,a,n,run,queued)
  local function one(...) return run({...},select('#',...)) end
  local function failed(r) return type(r)=='table' and r.err end
  if c=='xread' or c=='xreadgroup' then
    for i=c=='xread' and 2 or 5,queued and n-1 or 0 do local word=a[i]:lower()
      if word=='streams' then return nil end
      if word=='block' then table.remove(a,i) table.remove(a,i) return run(a,n-2) or false end
    end
  elseif c:sub(1,1)=='b' then
    if not queued then return nil end
    local seconds=tonumber(table.remove(a,c:find('mpop') and 2 or n))
    if not seconds or seconds<0 then return {err='ERR timeout is '..(seconds and 'negative' or 'not a float or out of range')} end
    if c:find('mpop') or c=='blmove' or c=='brpoplpush' then return one(c:sub(2),unpack(a,2,n-1)) or false end
    for i=2,n-1 do local r=one(c:sub(2),a[i])
      if failed(r) then return r elseif type(r)=='string' then return {a[i],r} elseif r and r[1] then return {a[i],r[1],r[2]} end
    end
    return false
  elseif c=='lmove' or c=='rpoplpush' then
    local ends={left='L',right='R'} local from,to='R','L'
    if n~=(c=='lmove' and 5 or 3) or a[2]==a[3] then return nil end
    if n==5 then from,to=ends[tostring(a[4]):lower()],ends[tostring(a[5]):lower()] end
    if not (from and to) then return nil end
    local r=one('LLEN',a[2])
    if r~=0 and not failed(r) then r=one('LLEN',a[3]) end
    if not failed(r) then r=one(from..'POP',a[2]) end
    if type(r)=='string' then one(to..'PUSH',a[3],r) end
    return r or false
  elseif c=='mset' and n>3 and n%2==1 then
    for i=2,n,2 do local r=one('SET',a[i],a[i+1]) if i==n-1 or failed(r) then return r end end
  elseif c~='mset' and n>2 then
    local sum=0
    for i=2,n do local r=one(c,a[i]) if failed(r) then return r end sum=sum+r end
    return sum
  end
  return nil
end
