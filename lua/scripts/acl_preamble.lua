-- Makes the `redis` of a script whose caller may not do everything: see acl_preamble.h. It becomes one line, without the lines that
-- are comments. Nothing here may hand out R, or call what the script could have replaced, such as a method of a string.
--
-- R: the node's `redis`. own: the new one. selectors: {patterns of keys, of channels, access to all keys} each.
-- A pattern is three values: its access (1 read, 2 write, 3 both), a text, and how many bytes of a name must be that text;
-- false where the text is a pattern of Lua.
-- Those of keys also have `databases`: the words in the tags of cluster/keyspace/namespace.h.
-- named, listed: the entries of commands, in a table and in lines. An entry is + or - for each selector, and then five bytes for
-- each place of names: its kind, its access, three numbers around M. A | in front: there may be one for the first argument.
--
-- The metadata service runs it too, for the lock prefix. There is no string.find: what needs it is refused.
function(R,own,selectors,named,listed)
  local type,select,unpack,tonumber,min=type,select,unpack,tonumber,math.min
  local byte,sub,lower,format,find=string.byte,string.sub,string.lower,string.format,string.find
  local function entry(c)
    if named[c] or not find or find(c,'%s') then return named[c] end
    local _,to=find(listed,'\n'..c..' ',1,true)
    named[c]=to and sub(listed,to+1,find(listed,'\n',to,true)-1)
    return named[c]
  end
  -- Where from a[i] to a[j] the first name is that no pattern allows. A number is passed on as the text that was checked.
  local function refused(p,need,a,i,j,step)
    for at=i,j or i,step or 1 do
      local k,good=a[at]
      if type(k)=='number' then k=format('%.17g',k) a[at]=k end
      if type(k)=='string' then
        for m=1,#p,3 do
          if need==0 or p[m]==3 or p[m]==need then
            if p[m+2] then good=sub(k,1,p[m+2])==p[m+1] else good=find and k~='' and find(k,p[m+1]) end
            if good then break end
          end
        end
        if not good then return at end
        -- No pattern allows the stored names of other databases, or Keyway's own keys. They begin with {, < or k.
        local b=find and p.databases and byte(k)
        if b==123 or b==60 then
          local _,_,word=find(k,'^.(db%w+)[}>]')
          if word and find(p.databases,word..' ',1,true) then return at end
        elseif b==107 and (find(k,'^keyway:{') or find(k,'^keyway:fence:{')) then return at end
      end
    end
  end
  -- An option, as the node compares it: up to a NUL.
  local function is(w,option)
    return type(w)=='string' and lower(sub(w,1,#option))==option and (byte(w,#option+1) or 0)==0
  end
  -- Why one selector refuses the names of a command, and where: see `reasons` below; 4 is a pattern of SORT.
  local function judge(s,e,a,n)
    local p=s[1]
    for at=#selectors+1,#e,5 do
      local kind,k=sub(e,at,at)
      local need,x,y,z=byte(e,at+1,at+4)
      need,x,y,z=need-48,x-76,y-77,z-77
      -- a range, keys behind their number, SET, BITFIELD, a channel, GEORADIUS, XREAD, SORT, COPY's DB, anything
      if kind=='r' then k=refused(p,need,a,x,y<0 and n+1+y or x+y,z)
      elseif kind=='n' then k=refused(p,need,a,x+y,min(n,x+y+((tonumber(a[x]) or 0)-1)*z),z)
      elseif kind=='s' then
        for i=4,n do if is(a[i],'get') then need=3 end end
        k=refused(p,need,a,2)
      elseif kind=='b' then
        for i=3,n do if is(a[i],'set') or is(a[i],'incrby') then need=3 end end
        k=refused(p,need,a,2)
      elseif kind=='c' then
        k=refused(s[2],0,a,2)
        if k then return 3,k end
      elseif kind=='g' then
        for i=6,n do if is(a[i],'store') or is(a[i],'storedist') then k=k or refused(p,need,a,i+1) end end
      elseif kind=='x' then
        while x<n and not is(a[x],'streams') do x=x+(is(a[x],'group') and 3 or 1) end
        k=refused(p,need,a,x+1,x+(n-x)/2)
      elseif kind=='o' then
        while x<n do
          local by,get,store=is(a[x],'by'),is(a[x],'get'),is(a[x],'store')
          if store then k=k or refused(p,need,a,x+1) end
          if s[3]%2==0 and (get or by and find(a[x+1],'*',1,true)) then return 4,x end
          if s[3]%2==1 and (by or get) then k=k or refused(p,1,a,x+1) end
          x=x+((by or get or store) and 2 or 1)
        end
      elseif kind=='d' then
        for i=x,n do if is(a[i],'db') then k=i end end
      elseif s[3]~=3 then k=0 end
      if k then return 2,k end
    end
  end
  -- Nothing: the command is allowed. Else the error, and whether it is that the command is unknown.
  local function check(a,n)
    local c=type(a[1])=='string' and lower(a[1]) or ''
    local e,worst,where=entry(c),1
    if e and byte(e)==124 then
      local whole=c..'|'..((type(a[2])=='string' or type(a[2])=='number') and lower(a[2]) or '')
      if e=='|' then c=whole end
      e=entry(whole) or e~='|' and sub(e,2)
    end
    if not e then return 'ERR Unknown Redis command called from script',true end
    for i=1,#selectors do
      if byte(e,i)==43 then
        local why,at=judge(selectors[i],e,a,n)
        if not why then return end
        if why>worst or why==worst and at>where then worst,where=why,at end
      end
    end
    if worst==4 then
      return 'ERR '..(is(a[where],'by') and 'BY' or 'GET')..' option of SORT denied due to insufficient ACL permissions.'
    end
    local reasons={'run this command or subcommand','access at least one of the keys mentioned in the command arguments',
      'publish to the channel mentioned in the command'}
    -- For ACL LOG; in hexadecimal digits, because an error cannot have every byte.
    local name,note=where and (a[where] or '*') or c,''
    for i=1,min(#name,200) do note=note..format('%02x',byte(name,i)) end
    return "ERR The user executing the script can't "..reasons[worst]..' (denied: '..note..')'
  end
  local function try(...)
    local a={...}
    -- The metadata service's select() takes no large numbers.
    local n=find and select('#',...) or #a
    local why=n>0 and check(a,n)
    if why then return {err=why} end
    return R.pcall(unpack(a,1,n))
  end
  own.pcall=try
  function own.call(...)
    local r=try(...)
    if type(r)~='table' or not r.err then return r end
    if not find then error(r) end
    -- The node writes this line's number into the error. That of the caller is wanted.
    local _,_,line=find(select(2,pcall(error,'',3)),':(%d+):')
    error(setmetatable(r,{__newindex=function(t,k,v) rawset(t,k,k=='line' and line or v) end}))
  end
  function own.acl_check_cmd(...)
    local why,unknown=check({...},select('#',...))
    if unknown then error({err='ERR Invalid command passed to redis.acl_check_cmd()'}) end
    return not why
  end
  return own
end
