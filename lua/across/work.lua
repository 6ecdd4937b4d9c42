-- At the home shard: the work itself, in one atomic step. The foreign values are there as copies, under names of the home slot.
-- ARGV: other, id, deadline, home slot, home tag, number of home keys, of foreign keys, mode, {key, slot, tag}...,
-- {key, value, expiry}..., number of commands, {number of words, words...}...
-- mode: m = the reply is a list of replies (EXEC), c = careful: what is written can be undone, since the script may touch keys
-- that it has not declared, 3 = the client speaks RESP3.
-- -> OK number {what, expiry, value}... reply | READ the same, when nothing was written | BUSY key lock | MOVED | LATE time |
--    NEED key... (they were not declared and are not here: nothing has happened)
local id,hslot,htag,nh,nf,mode=ARGV[2],ARGV[4],ARGV[5],tonumber(ARGV[6]),tonumber(ARGV[7]),ARGV[8]
local find,sub,lower,gmatch,match=string.find,string.sub,string.lower,string.gmatch,string.match
local careful,many,resp3=find(mode,'c',1,true),find(mode,'m',1,true),find(mode,'3',1,true)
local time=call('TIME') local now=time[1]*1000+math.floor(time[2]/1000)
if not look(hslot,htag) then return {'MOVED'} end
if nf>0 and (now>tonumber(ARGV[3]) or call('EXISTS',own(htag,'a'..id))==1) then return {'LATE',now} end
local p,home,copy,real,F=9,{},{},{},{} -- real: from our name to the user's
for i=1,nh do local k,slot,tag=ARGV[p],ARGV[p+1],ARGV[p+2] p=p+3
  if not look(slot,tag) then return {'MOVED'} end
  local l=locked[slot] and call('HGET',own(tag,'l'),k) if l then return {'BUSY',k,l} end
  home[k]=slot
end
for i=1,nf do local k,value,expiry=ARGV[p],ARGV[p+1],ARGV[p+2] p=p+3
  local a=own(htag,'t'..i) copy[k]=a real[a]=k F[i]={k,a,value,expiry}
  if value~='' then quiet() call('RESTORE',a,expiry=='-1' and 0 or expiry,value,'REPLACE','ABSTTL') loud() end
end

-- ---- one command, with every key where it is
local repl,need,wrote,undo,shown,changed,temps,direct,reads=redis.REPL_ALL,nil,false,{},{},{},0,false,false
local function stop(text) error({err=text}) end
-- When a key is not here everything is undone in the end. Until then it goes on for a while as if the key were missing, to find
-- the others that it needs. So messages wait until it is known that this run counts.
local blind,messages=50000,{}
-- Whether the slot of a key is another node's, or shut: then this one refuses what is missing there.
local function is_shut(k)
  local from=find(k,'{',1,true) local to=from and find(k,'}',from+1,true)
  local tag=to and to>from+1 and sub(k,from+1,to-1) or k
  return tag=='' or find(tag,'}',1,true)~=nil or type(try('EXISTS','{'..tag..'}keyway'))=='table'
end
-- Where a key is found here. What was not declared may be elsewhere, or locked, or beside a locked one.
local function place(k,writes)
  if copy[k] then wrote=wrote or writes changed[k]=changed[k] or writes return copy[k] end
  if not home[k] then
    local slot=tostring(call('CLUSTER','KEYSLOT',k)) local locks=seen[slot]
    if locks and call('HEXISTS',locks,k)==1 or not locks and is_shut(k) then
      if careful or not wrote then need=need or {'NEED'} need[#need+1]=k end
      if careful then copy[k]=own(htag,'t'..#F+1) F[#F+1]={k,copy[k]} return copy[k] end
      stop('ERR The script accessed the undeclared key \''..k..'\' after writing. Declare the key in KEYS.')
    end
    home[k]=slot
  end
  if careful and writes and undo[k]==nil then local d=call('DUMP',k) undo[k]={d,d and call('PEXPIRETIME',k) or -2} end
  wrote=wrote or writes return k
end
local function put(k,value,expiry)
  if not value or value=='' then return call('UNLINK',k) end
  call('RESTORE',k,tonumber(expiry)<0 and 0 or expiry,value,'REPLACE','ABSTTL')
end
-- Replicas get to know a copy only when a command needs it together with keys that they have.
local function show(a)
  if shown[a] then return end
  local d=call('DUMP',a) put(a,d,d and call('PEXPIRETIME',a) or -2) shown[a]=true
end
-- Positions of the keys, each with whether it is written. `specs` are those of the command table: see commands.h.
local function keys_of(a,n,specs)
  local found={}
  for flag,how,from,word,kind,x,y,z in gmatch(specs,'(%l)(%l)(%-?%d+)(%l*)(%u)(%-?%d+),(%-?%d+),(%-?%d+)') do
    local first,last,by=tonumber(from)+1,nil,nil x,y,z=tonumber(x),tonumber(y),tonumber(z)
    if how=='k' then
      local i,to,d=first,n,1 if first<1 then i,to,d=n+first,2,-1 end first=nil
      for j=i,to,d do if type(a[j])=='string' and lower(a[j])==word then first=j+1 break end end
    end
    if first and kind=='R' then by=y
      if x>=0 then last=first+x elseif z==0 then last=n+x+1 else last=first+math.floor((n-first+1)/z)+x end
    elseif first then by=z
      local count=tonumber(a[first+x]) first=first+y last=first+((count or 0)-1)*by end
    if first and last<=n then for j=first,last,by do found[#found+1]=j found[#found+1]=flag=='w' end end
  end
  return found
end
-- Replies to scripts have the shape that these ask for themselves.
local function go(a,n)
  if direct and resp3 then return in_resp3(a,n) end
  return try(unpack(a,1,n))
end
-- Replies that name keys: LMPOP and ZMPOP begin with one, XREAD lists them.
local function rename(r)
  if type(r)~='table' then return end
  if r.map then local m={} for k,v in pairs(r.map) do m[real[k] or k]=v end r.map=m return end
  if real[r[1]] then r[1]=real[r[1]] return end
  for i=1,#r do if type(r[i])=='table' and real[r[i][1]] then r[i][1]=real[r[i][1]] end end
end
-- Several keys of one command have to be in one slot: copies are in the home slot, and others get a copy there.
local function together(a,n,keys,names)
  local back={}
  for i=1,#keys,2 do local j,writes=keys[i],keys[i+1] local k=names[i]
    if copy[a[j]] then show(k)
    elseif home[k]~=hslot then
      local b=back[k]
      if not b then temps=temps+1
        b={name=own(htag,'u'..temps),value=call('DUMP',k)} back[k]=b real[b.name]=k
        b.expiry=b.value and call('PEXPIRETIME',k) or -2 put(b.name,b.value,b.expiry)
      end
      b.writes=b.writes or writes k=b.name
    end
    names[i]=k
  end
  for i=1,#keys,2 do a[keys[i]]=names[i] end
  local r=go(a,n)
  if find(' lmpop zmpop xread xreadgroup ',' '..lower(a[1])..' ',1,true) then rename(r) end
  for k,b in pairs(back) do
    if b.writes then local d=call('DUMP',b.name) local t=d and call('PEXPIRETIME',b.name) or -2
      if d~=b.value or t~=b.expiry then put(k,d,t) end end
    call('UNLINK',b.name)
  end
  return r
end
local function run_at(a,n)
  if need then blind=careful and blind-1 or 0 if blind<=0 then stop('ERR The script needs a key from another shard') end end
  local c=a[1] if type(c)~='string' then return try(unpack(a,1,n)) end
  c=lower(c)
  if find(SPELLED,' '..c..' ',1,true) then local r=spelled(c,a,n,run_at,direct) if r~=nil then return r end end
  local at,to=find(COMMANDS,'\n'..c..' ',1,true)
  if not at and type(a[2])=='string' then at,to=find(COMMANDS,'\n'..c..'|'..lower(a[2])..' ',1,true) end
  if not at then
    if find(REFUSED,' '..c..' ',1,true) then return {err='ERR This Redis command is not allowed from script'} end
    return {err='ERR Unknown Redis command called from script'}
  end
  local specs=sub(COMMANDS,to+1,find(COMMANDS,'\n',to,true)-1)
  if specs=='' then
    if not (careful and n==3 and c=='publish') then return try(unpack(a,1,n)) end
    messages[#messages+1]=a return call('PUBSUB','NUMSUB',a[2])[2]
  end
  for i=2,n do local t=type(a[i])
    if t=='number' then a[i]=string.format('%.17g',a[i])
    elseif t~='string' then return {err='ERR Lua redis lib command arguments must be strings or integers'} end
  end
  local keys,names,apart=keys_of(a,n,specs),{},false
  for i=2,reads and #keys or 0,2 do if keys[i] then return {err='ERR Write commands are not allowed from read-only scripts.'} end end
  for i=1,#keys,2 do names[i]=place(a[keys[i]],keys[i+1]) end
  if #keys==2 and not find('lmpop zmpop xread xreadgroup',c,1,true) then
    local k,j=names[1],keys[1]
    if a[j]==k then return go(a,n) end
    a[j]=k if shown[k] then return go(a,n) end
    quiet() local r=go(a,n) redis.set_repl(repl) return r
  end
  for i=1,#keys,2 do apart=apart or names[i]~=a[keys[i]] or home[names[i]]~=home[names[1]] end
  if not apart then return go(a,n) end
  return together(a,n,keys,names)
end

local function run(a,n)
  local r=run_at(a,n)
  if type(r)=='table' and r.err and find(r.err,'keyway:{',1,true) then r.err=r.err:gsub('keyway:{%w+}[tu]%d+',real) end
  return r
end

-- ---- scripts of users: their text sees neither our variables nor the real redis.call
local user={}
for name,value in pairs(redis) do user[name]=value end
local function where(r) -- the line in the user's script, as Redis says it
  local _,text=pcall(error,'',4) r.at=match(text,':(%d+):') r.ours=true return r end
function user.pcall(...) return run({...},select('#',...)) end
function user.call(...) local r=run({...},select('#',...)) if type(r)=='table' and r.err then error(where(r)) end return r end
function user.set_repl(x) repl=x redis.set_repl(x) end
function user.acl_check_cmd(c) return type(c)=='string' and find(COMMANDS,'\n'..lower(c),1,true)~=nil end
-- They are handed over once: a script whose `redis` is restricted further (rights.lua) must not find this one in `...`.
local before='local redis,server,KEYS,ARGV,_G,load,loadstring,getfenv,setfenv,__redis__err__handler,__server__err__handler=(...)();'
local explain=__redis__err__handler
local last={} -- a transaction that calls one script again and again has its text the first time only
local function script(text,sha,keys,args,only)
  if last.sha~=sha then last={sha=sha,text=text,loadstring(before..text:gsub('^#![^\n]*',''),'@user_script')} end
  local f,why=last[1],last[2] text=last.text
  if not f then return {err='ERR Error compiling script (new function): '..why} end
  reads=only
  local given
  local function give() if not given then given=true return user,user,keys,args end end
  local good,r=xpcall(function() return f(give) end,explain)
  redis.setresp(2) repl=redis.REPL_ALL loud() reads=false
  if good then if r==nil then return false end return r end
  local line=r.at or r.line
  if r.ours and not r.at then -- "return redis.call(...)" leaves no trace of its line
    local _,upto=find(text,'return%s+[%w_.]*call%s*%(') _,line=sub(text,1,upto or 1):gsub('\n','') line=line+1
  end
  return {err=(r.err or 'ERR unknown error')..' script: '..sha..', on @user_script:'..(line or 1)..'.'}
end

-- What Lua cannot return: the nil array with which some commands reply in RESP2, and numbers above 2^53. plan.c removes our word
-- in front of them.
local function mark(a,n,r)
  local c,nothing=lower(a[1]),{ok=id..'~*-1'}
  if type(r)=='number' and math.abs(r)>=2^53 then
    if c=='hincrby' then return {ok=id..'~:'..call('HGET',a[2],a[3])} end
    if find(' incr decr incrby decrby ',' '..c..' ',1,true) then return {ok=id..'~:'..call('GET',a[2])} end
  end
  if resp3 then return r end
  if r==false and (find(' lmpop zmpop xread xreadgroup blpop brpop bzpopmin bzpopmax blmpop bzmpop ',' '..c..' ',1,true) or n==3 and (c=='lpop' or c=='rpop')) then return nothing end
  if c=='geopos' and type(r)=='table' and not r.err then for i=1,#r do if r[i]==false then r[i]=nothing end end end
  return r
end

-- What WATCH compares: a digest of the value and its expiry, as marks.lua makes it.
local function digest(k)
  local value,expiry
  if copy[k] then for i=1,nf do if F[i][1]==k then value,expiry=F[i][3],F[i][4] end end
  else value=call('DUMP',k) expiry=value and string.format('%.0f',call('PEXPIRETIME',k)) end
  return value and value~='' and redis.sha1hex(value)..' '..expiry or '-'
end

-- ---- all commands, and the results
local replies,reply,stale={},nil,false
local count=tonumber(ARGV[p]) p=p+1
for i=1,count do
  local n,a=tonumber(ARGV[p]),{} for j=1,n do a[j]=ARGV[p+j] end p=p+n+1
  local ok,r
  if a[1]=='=status' then ok,r=true,{ok=a[2]}
  elseif a[1]=='=watch' then
    ok,r=true,{} for j=2,n do r[#r+1]=a[j] r[#r+1]=digest(a[j]) end
  elseif a[1]=='=marks' then
    ok,r=true,nil for j=2,n,2 do stale=stale or digest(a[j])~=a[j+1] end
  elseif a[1]=='=error' then ok,r=true,{err=a[2]}
  elseif a[1]=='=script' or a[1]=='=reads' then
    local keys,args,nk={},{},tonumber(a[4])
    for j=1,nk do keys[j]=a[4+j] end for j=5+nk,n do args[#args+1]=a[j] end
    r=script(a[2],a[3],keys,args,a[1]=='=reads')
  else
    direct=true ok,r=pcall(run,a,n) direct=false
    if not ok then r=type(r)=='table' and r or {err='ERR '..tostring(r)} else r=mark(a,n,r) end
  end
  if stale or need and (blind<=0 or not careful) then break end
  if r==nil then r=false end
  if a[1]~='=marks' then replies[#replies+1]=r end
end
local function clean()
  for i=1,#F do local a=F[i][2] if not shown[a] then quiet() end call('UNLINK',a) loud() end
end
if need then
  for k,d in pairs(undo) do put(k,d[1],d[2]) end
  clean() return need
end
for _,a in ipairs(messages) do try(unpack(a)) end
if stale then reply=false if not resp3 then reply={ok=id..'~*-1'} end elseif many then reply=replies else reply=replies[1] end
local out,rec={wrote and 'OK' or 'READ',nf},{nf}
for i=1,nf do local f,what,d,t=F[i],'=','',-2
  if changed[f[1]] then
    d=call('DUMP',f[2]) t=d and call('PEXPIRETIME',f[2]) or -2
    if not d then d='' if f[3]~='' then what='-' end elseif d~=f[3] or tostring(t)~=f[4] then what='+' else d='' end
  end
  out[#out+1]=what out[#out+1]=t out[#out+1]=d
  rec[#rec+1]=f[1] rec[#rec+1]=what rec[#rec+1]=t rec[#rec+1]=d
end
clean()
rec[#rec+1]=reply out[#out+1]=reply
if wrote and nf>0 then call('HSET',own(htag,'c'),id,cmsgpack.pack(rec)) end
return out
