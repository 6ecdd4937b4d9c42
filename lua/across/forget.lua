-- At the owner of the home slot, when no lock is left.   ARGV: other, id, slot, tag   -> OK | MOVED
if not look(ARGV[3],ARGV[4]) then return {'MOVED'} end
call('HDEL',own(ARGV[4],'c'),ARGV[2]) return {'OK'}
