-- At the owner, by whoever is about to move slots: none may be locked, and nothing is locked there any more for a while. Once the
-- slot is MIGRATING to its new owner, look() refuses it by itself, and this is called again with 0, to take the marks away.
-- BUSY: some are locked still, ask again soon.   ARGV: other, for how long in ms, {tag}...   -> OK | BUSY
local busy,me=false,call('CLUSTER','MYID')
for i=3,#ARGV do
  local mark=own(ARGV[i],'m')
  if ARGV[2]=='0' then enter('UNLINK',mark)
  else
    busy=busy or enter('EXISTS',own(ARGV[i],'l'))==1
    try('SET',mark,me,'PX',ARGV[2]) -- where it moves with its slot all the same, it means nothing
  end
end
return {busy and 'BUSY' or 'OK'}
